// The same as standard.hpp, for the units that use sockets.
#include <asio/io_context.hpp>
#include <asio/ip/tcp.hpp>
#include <asio/post.hpp>
#include <asio/steady_timer.hpp>
#include <future>

#include "standard.hpp"
