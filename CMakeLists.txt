# For projects that fetch Seshat's source with FetchContent or add_subdirectory(); see docs/embedding.md.
# The Makefile builds the program and the library.
cmake_minimum_required(VERSION 4.4)
project(seshat LANGUAGES CXX)

# raft.hpp, resp.hpp and slots.hpp need only the standard library.
add_library(seshat_core INTERFACE)
add_library(seshat::core ALIAS seshat_core)
target_include_directories(seshat_core INTERFACE "${CMAKE_CURRENT_SOURCE_DIR}/include")
target_compile_features(seshat_core INTERFACE cxx_std_23)

# service.hpp also needs threads, and the headers of standalone asio in the include path.
add_library(seshat_service INTERFACE)
add_library(seshat::service ALIAS seshat_service)
target_link_libraries(seshat_service INTERFACE seshat_core -pthread)

# `cmake .` would overwrite the Makefile.
if(CMAKE_CURRENT_SOURCE_DIR STREQUAL CMAKE_CURRENT_BINARY_DIR)
  message(FATAL_ERROR "Run `make` to build Seshat. CMakeLists.txt only provides seshat::core and seshat::service to other projects.")
endif()
