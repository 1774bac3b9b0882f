//! Migrates the data directory of an earlier release before anything else opens it.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use aspen_store::files::disk::{Disk, RealDisk};
use aspen_store::offline::migration::{self, MigrationError};
use tokio_util::sync::CancellationToken;

use crate::os::systemd;

/// Migrates the data directory if it has an earlier release's format. Progress is shown in the log and in
/// `systemctl status`. Cancelling `asked_to_stop` interrupts the migration.
pub(crate) async fn run(dir: &Path, asked_to_stop: &CancellationToken) -> Result<(), MigrationError> {
    let dir = dir.to_owned();
    let asked_to_stop = asked_to_stop.clone();
    let began = Instant::now();
    let migration = tokio::task::spawn_blocking(move || {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        migration::migrate(&disk, &dir, &mut |progress| {
            tracing::info!("{progress}");
            systemd::still_starting(progress);
            if asked_to_stop.is_cancelled() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
    });
    if migration.await.expect("a migration reports a panic as corruption")? {
        tracing::info!("migrated the data directory in {:.1} s", began.elapsed().as_secs_f64());
    }
    Ok(())
}
