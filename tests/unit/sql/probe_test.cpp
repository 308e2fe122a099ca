// Probe: when a primary counts as hung.
#include "seshat/add_ons/sql/postgres/probe.hpp"

#include "support/catch.hpp"

TEST_CASE("a commit that is logged just before the disk hangs does not hide a blocked probe",
          "[sql]") {
  seshat::postgres::HealthProbe::HangTimer wait;
  wait.begin(1'000, "it completes no commit");
  wait.record_progress(1'010);
  CHECK(wait.waited_ms(7'010) == 6'000);
  wait.is_in_postgres_call = false;
  wait.record_progress(8'000);
  CHECK(wait.waited_ms(20'000) == 0);
}
