//! The faults of `mixed` among nodes with guards. No disk is rolled back, so no node may be excluded.

use super::mixed;
use crate::scenario::Scenario;
use crate::settings::Settings;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "guarded",
    purpose: "all faults, none of which may look like a rollback",
    settings: || Settings { is_guarded: true, ..mixed::settings() },
    ..mixed::SCENARIO
};
