// Its object is linked twice. That works only if everything that the headers define is inline.
#include "seshat/seshat.hpp"
