// Gives a test program all add-ons, before its static objects use commands or settings.
#include "seshat/add_ons.hpp"

namespace {
[[gnu::constructor(101)]] void install() { seshat::install_add_ons(seshat::add_ons::all()); }
}  // namespace
