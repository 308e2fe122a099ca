cmake_minimum_required(VERSION 4.4)
project(seshat_examples CXX)

find_package(seshat REQUIRED)
find_package(Threads REQUIRED)

# A node inside the program.
foreach(example hello embedded_database three_nodes)
  add_executable(${example} ${example}.cpp)
  target_link_libraries(${example} seshat::seshat)
endforeach()

# Only headers that need the standard library and nothing else.
foreach(example replicated_map redis_server)
  add_executable(${example} ${example}.cpp)
  target_link_libraries(${example} seshat::core Threads::Threads)
endforeach()

# A state machine of your own.
add_executable(counter counter.cpp)
target_link_libraries(counter seshat::service)
