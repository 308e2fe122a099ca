# find_package(seshat)
#
#   seshat::core     raft.hpp, resp.hpp and slots.hpp, which need only the standard library
#   seshat::service  service.hpp, which also needs the headers of standalone asio in the include path
#   seshat::seshat   everything: a node inside a program (database.hpp)
#
# What seshat::seshat needs is described once, in seshat.pc, and read from there. Where pkg-config or one
# of the packages is missing, there is no seshat::seshat.

get_filename_component(seshat_prefix "${CMAKE_CURRENT_LIST_DIR}/../../.." ABSOLUTE)

if(NOT TARGET seshat::core)
  add_library(seshat::core INTERFACE IMPORTED)
  target_include_directories(seshat::core INTERFACE "${seshat_prefix}/include")
  target_compile_features(seshat::core INTERFACE cxx_std_23)
  add_library(seshat::service INTERFACE IMPORTED)
  target_link_libraries(seshat::service INTERFACE seshat::core -pthread)
endif()

find_package(PkgConfig QUIET)
if(PkgConfig_FOUND AND NOT TARGET seshat::seshat)
  if(NOT seshat_pc_FOUND AND NOT seshat_FIND_QUIETLY)
    message(STATUS "Looking for Seshat's libraries. With gRPC's many packages, pkg-config can take a minute.")
  endif()
  set(seshat_saved_path "$ENV{PKG_CONFIG_PATH}")
  set(ENV{PKG_CONFIG_PATH} "${seshat_prefix}/lib/pkgconfig:${seshat_saved_path}")
  pkg_check_modules(seshat_pc IMPORTED_TARGET GLOBAL seshat)
  set(ENV{PKG_CONFIG_PATH} "${seshat_saved_path}")
  if(seshat_pc_FOUND)
    add_library(seshat::seshat INTERFACE IMPORTED)
    target_link_libraries(seshat::seshat INTERFACE seshat::core PkgConfig::seshat_pc)
  endif()
endif()
if(NOT TARGET seshat::seshat)
  message(STATUS "There is no seshat::seshat, because pkg-config or a library is missing. "
                 "seshat::core and seshat::service work without them.")
endif()
