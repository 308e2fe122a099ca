# The version of the installed headers. Only another major version may have another interface.
file(STRINGS "${CMAKE_CURRENT_LIST_DIR}/../../../include/seshat/version.hpp" seshat_numbers
     REGEX "^#define SESHAT_VERSION_(MAJOR|MINOR|PATCH) ")
string(REGEX REPLACE "[^0-9;]" "" seshat_numbers "${seshat_numbers}")
string(REPLACE ";" "." PACKAGE_VERSION "${seshat_numbers}")

string(REGEX MATCH "^[0-9]+" seshat_present "${PACKAGE_VERSION}")
string(REGEX MATCH "^[0-9]+" seshat_wanted "${PACKAGE_FIND_VERSION}.0")
if(PACKAGE_FIND_VERSION VERSION_LESS_EQUAL PACKAGE_VERSION AND seshat_wanted STREQUAL seshat_present)
  set(PACKAGE_VERSION_COMPATIBLE TRUE)
endif()
if(PACKAGE_FIND_VERSION VERSION_EQUAL PACKAGE_VERSION)
  set(PACKAGE_VERSION_EXACT TRUE)
endif()
