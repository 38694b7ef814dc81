//! Tests against a real Ceph cluster. Starting one takes seconds, so the cases of a test share it and run in turn.
//!
//! `RBD_CASE=TEXT` runs only the cases whose names contain the text.

mod adoption;
mod disks;
mod fencing;
mod inquiries;
mod leftovers;
mod outages;
mod private_files;
mod refusals;
mod rig;

use std::time::Instant;

use test_servers::ceph::Ceph;
use test_servers::host;

use crate::rig::Rig;

macro_rules! run_cases {
    ($test:literal: $($case:path,)*) => {
        if let Some(reason) = Ceph::missing().or_else(|| host::missing(&["nft", "rados"])) {
            host_util::skip!($test, "{reason}");
            return;
        }
        let wanted = std::env::var("RBD_CASE").unwrap_or_default();
        host::isolated(|| {
            let started = Instant::now();
            let mut rig = Rig { ceph: Ceph::start() };
            println!("Ceph started in {:.1?}", started.elapsed());
            // Its threads inherit the namespaces.
            let runtime = tokio::runtime::Runtime::new().unwrap();
            $(if stringify!($case).contains(&wanted) {
                let started = Instant::now();
                runtime.block_on($case(&mut rig));
                println!("{} passed in {:.1?}", stringify!($case), started.elapsed());
            })*
        });
    };
}

#[test]
fn a_pool_keeps_the_contract() {
    run_cases! { "a_pool_keeps_the_contract":
        leftovers::ended_sessions_return_their_memory,
        disks::a_published_disk_is_an_ordinary_image,
        disks::a_reader_sees_writes_growth_and_deletion,
        disks::zeroed_ranges_read_as_zeroes,
        disks::searches_never_skip_data,
        disks::an_image_with_snapshots_is_not_removed,
        private_files::names_change_atomically,
        private_files::a_sparse_file_is_complete_or_fails,
        fencing::one_session_has_the_lock_and_tokens_only_rise,
        fencing::racing_sessions_never_share_the_lock,
        fencing::an_evicted_holder_is_lost_for_years,
        fencing::a_write_that_was_cut_off_never_lands,
        fencing::a_holder_whose_lock_was_broken_is_fenced,
        adoption::an_image_is_adopted_unless_it_is_in_use,
        adoption::copies_and_clones_have_no_token,
        leftovers::entries_and_locks_go_after_a_reboot,
        leftovers::only_abandoned_data_is_deleted,
        inquiries::an_old_key_asks_even_while_the_pool_is_blocked,
        inquiries::the_advised_key_reads_everything_and_sets_noout,
        refusals::namespaces_are_separate,
        refusals::bad_settings_name_their_cause,
        refusals::weak_and_broad_keys_are_reported,
        refusals::a_full_pool_can_be_locked_and_emptied,
    }
}

#[test]
#[ignore = "waits for several deadlines and for an OSD's restart, about a minute in all"]
fn a_pool_survives_outages() {
    run_cases! { "a_pool_survives_outages":
        inquiries::unanswered_questions_leave_threads_for_sessions,
        outages::unreachable_monitors_fail_in_time,
        outages::a_silent_monitor_connection_is_replaced,
        outages::a_hung_cluster_fails_metadata_and_delays_data,
        outages::a_lock_and_its_data_survive_an_osd_crash,
    }
}
