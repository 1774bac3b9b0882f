"""Runs the scenarios of the web console in order. Start it with tests/e2e/console/run.sh."""

import signal
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import access
import administration
import changes
import cluster
import edits
import identities
import keys
import laptop
import leases
import outcomes
import usage
import values
from nodes import start_cluster
from person import Person

# A period may begin before the history does, or end in the future.
TIME_OUTSIDE = r"/revision\?.* status of 4[01]0"

# A request that is lost, or is refused when the browser repeats it.
LOST = "net::ERR_|status of (40[049]|50[234])"

# Each scenario comes with the messages that it may cause in the browser's log. Chromium logs every failed request.
SCENARIOS = [
    (access.token_is_asked_for_once, "status of 401"),
    (access.policy_blocks_html_and_other_hosts, "TrustedHTML|Content Security Policy"),
    (keys.keys_change_live_and_have_a_history, None),
    (keys.keys_have_folders_sizes_and_times, None),
    (keys.folders_are_paged_and_go_with_their_last_key, None),
    (keys.conflicting_edit_overwrites_nothing, None),
    (keys.binary_and_hostile_keys_stay_data, None),
    (keys.keyboard_is_enough, None),
    (keys.deleted_key_is_restored, "status of 404"),
    (keys.history_ends_at_the_compaction, None),
    (keys.first_view_opens_the_folder_that_has_all_keys, "net::ERR_"),
    (cluster.cluster_is_named_and_another_one_refuses_the_page, "status of 421"),
    (changes.culprit_is_found_and_undone, f"status of 401|{TIME_OUTSIDE}"),
    (changes.deletion_of_a_new_folder_is_undone_by_itself, TIME_OUTSIDE),
    (changes.period_selects_the_changes, TIME_OUTSIDE),
    (changes.undo_command_survives_a_shell, TIME_OUTSIDE),
    (changes.thousands_of_changes_are_counted_and_paged, None),
    (changes.unread_changes_are_not_denied, TIME_OUTSIDE),
    (leases.large_lease_ids_stay_exact, None),
    (leases.locks_and_elections_show_their_queues, None),
    (usage.load_of_another_member_is_shown, None),
    (usage.space_leads_to_the_largest_key, None),
    (administration.ticket_is_created_copied_and_revoked, None),
    (administration.backup_is_downloaded_whole, None),
    (access.client_has_its_own_rights_until_it_is_revoked, "status of 40[13]"),
    (access.permissions_change_and_the_token_stays, None),
    (access.token_is_shown_before_it_is_rotated, "status of 401"),
    (access.interrupted_rotation_keeps_the_person_signed_in, "status of 40[01]"),
    (access.rotation_opens_one_dialog_on_its_own_page, None),
    (access.tunnel_needs_no_token, None),
    (access.user_signs_in_once_authentication_is_on, "status of 40[013]"),
    (access.declared_users_are_marked_and_keep_their_roles, "status of 400"),
    (laptop.secured_cluster_is_used_through_a_failover, f"status of (401|50[234])|net::ERR_|{TIME_OUTSIDE}"),
    (laptop.reload_without_a_member_explains_itself, f"{LOST}|favicon.ico"),
    (laptop.other_pages_cannot_use_the_port, "status of 403|favicon.ico .* status of 404|net::ERR_"),
    (administration.audit_log_is_filtered, None),
    (administration.audit_log_has_room_for_errors, None),
    (identities.tab_follows_a_sign_in_of_another_tab, "status of 401"),
    (identities.client_is_warned_of_its_own_revocation, "status of 401"),
    (identities.limited_client_is_told_to_enter_its_prefix, "status of 40[13]"),
    (identities.permissions_and_names_are_shown_as_they_are, "status of 40[013]"),
    (edits.edit_is_dropped_only_after_a_question, None),
    (edits.edit_is_kept_when_the_token_ends, "status of 40[01]"),
    (edits.editor_compares_bytes_and_keeps_line_ends, None),
    (edits.key_that_is_too_long_for_a_url_is_live, None),
    (outcomes.write_of_a_key_takes_effect_once_and_says_so, LOST),
    (outcomes.write_gets_its_outcome_once_the_killed_node_is_back, LOST),
    (outcomes.lost_reply_of_an_administration_is_never_called_a_refusal, LOST),
    (outcomes.outcome_is_shown_after_its_dialog_has_closed, LOST),
    (outcomes.typing_on_during_a_save_is_no_conflict, None),
    (outcomes.write_succeeds_after_a_restore_has_ended_all_sessions, "status of 409"),
    (values.binary_value_has_text_beside_hexadecimal, None),
    (values.json_is_formatted_but_stored_unchanged, None),
    (values.any_two_versions_are_compared, None),
    (values.restoring_a_version_shows_the_difference, None),
    (values.invalid_json_over_valid_json_needs_consent, None),
    (values.difference_is_complete_and_shortest, None),
    (values.large_values_are_shown_in_pages, None),
    (cluster.members_connections_and_activity_are_shown, "/activity .* status of 504"),
    (keys.hundred_thousand_keys_are_paged, None),
    (cluster.worst_trouble_comes_first, None),
    (cluster.dead_leader_and_dead_own_node_are_shown_as_such, LOST),
    (cluster.every_page_shows_a_lost_member, f"status of 50[234]|{TIME_OUTSIDE}"),
    (cluster.every_page_shows_a_lost_quorum, "status of 50[234]|net::ERR_"),
]


def main():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    screenshots = Path(sys.argv[1])
    screenshots.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        nodes = start_cluster(stack)
        person = stack.enter_context(Person(screenshots))
        for scenario, expected in SCENARIOS:
            began = time.monotonic()
            with person.observed(expected):
                scenario(person, *nodes)
            print(f"ok {time.monotonic() - began:5.1f} s  {scenario.__name__}")
    print(f"PASS  the screenshots are in {screenshots}")


if __name__ == "__main__":
    main()
