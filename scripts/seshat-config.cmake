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
# pkg_check_modules() would call pkg-config a dozen times, and gRPC's packages make each call take seconds.
function(seshat_read_flags kind)
  if(NOT seshat_pc_${kind} OR NOT seshat_pc_${kind}_prefix STREQUAL seshat_prefix)
    execute_process(COMMAND "${CMAKE_COMMAND}" -E env --modify "PKG_CONFIG_PATH=path_list_prepend:${seshat_prefix}/lib/pkgconfig"
                            "${PKG_CONFIG_EXECUTABLE}" --${kind} seshat OUTPUT_VARIABLE flags)
    separate_arguments(flags UNIX_COMMAND "${flags}")
    set(seshat_pc_${kind} "${flags}" CACHE INTERNAL "")
    set(seshat_pc_${kind}_prefix "${seshat_prefix}" CACHE INTERNAL "")
  endif()
endfunction()

if(PkgConfig_FOUND AND NOT TARGET seshat::seshat)
  seshat_read_flags(libs)
  if(seshat_pc_libs)
    block()
      seshat_read_flags(cflags)
      list(TRANSFORM seshat_pc_cflags REPLACE "^-I" "-isystem" OUTPUT_VARIABLE options)
      list(TRANSFORM seshat_pc_libs REPLACE "^-L" "" OUTPUT_VARIABLE folders)
      list(FILTER folders INCLUDE REGEX "^/")
      add_library(seshat::seshat INTERFACE IMPORTED)
      target_compile_options(seshat::seshat INTERFACE ${options})
      target_link_directories(seshat::seshat INTERFACE ${folders})  # a program also needs them when it runs
      target_link_libraries(seshat::seshat INTERFACE seshat::core ${seshat_pc_libs})
    endblock()
  endif()
endif()
if(NOT TARGET seshat::seshat)
  message(STATUS "There is no seshat::seshat, because pkg-config or a library is missing. "
                 "seshat::core and seshat::service work without them.")
endif()
