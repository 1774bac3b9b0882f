//! Fills a cluster to one size, and measures it. The backup and the new member are compared with what was
//! written, outside the measured time, and are then deleted.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use compare_etcd::backup::Backup;
use compare_etcd::drive::STALL_TIMEOUT;
use compare_etcd::loads::kubernetes::Objects;
use compare_etcd::loads::light::{LightWrites, WINDOW};
use compare_etcd::store::access::Access;
use compare_etcd::store::{Cluster, Learner, Nodes};
use compare_etcd::usage;
use etcd_client::{Client, GetOptions};
use tokio::time::{sleep, timeout};

use crate::Arguments;
use crate::report::{Goal, Report};

pub const PREFIX: &str = "/registry/real/";

const GIB: f64 = (1_u64 << 30) as f64;
const MIB: f64 = (1_u64 << 20) as f64;

const BACKUP_TIME_GOAL: Goal = Goal::Etcd(0.3);
const BACKUP_SIZE_GOAL: Goal = Goal::Etcd(0.33);
const BACKUP_SCALING_GOAL: Goal = Goal::FirstSize(1.2);
const NEW_MEMBER_GOAL: Goal = Goal::Etcd(0.5);
const LIGHT_WRITES_GOAL_SHARE: f64 = 0.7;

/// Time for checkpoints to end before a measurement. A scrub takes far longer, and is not waited for.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Time for a new member to get tens of gigabytes on a slow disk.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A new member serves once its reads are at most this far behind the cluster.
const LAG_MAX: Duration = Duration::from_millis(200);

pub struct Stage<'a, C> {
    pub arguments: &'a Arguments,
    pub cluster: &'a mut C,
    pub objects: &'a mut Objects,
    pub report: &'a mut Report,
    pub dir: &'a Path,
    pub gib: f64,
}

impl<C: Cluster> Stage<'_, C> {
    pub async fn measure(mut self) -> anyhow::Result<()> {
        self.fill().await.context("cannot fill the cluster")?;
        let at_rest = self.rest().await?;
        self.backup(at_rest).await.context("the backup failed")?;
        if self.arguments.new_member_max_gib.is_none_or(|max| self.gib <= max) {
            self.new_member(at_rest).await.context("the new member failed")?;
        }
        Ok(())
    }

    async fn fill(&mut self) -> anyhow::Result<()> {
        let nodes = self.cluster.nodes().await?;
        let leader = &nodes.connect().await?[..1];
        let (count, step) =
            (self.objects.count_for((self.gib * GIB) as u64), self.objects.count_for(GIB as u64));
        while self.objects.count() < count {
            let next = count.min(self.objects.count() + step);
            let seconds = self.objects.fill_to(leader, next, C::FILL_PUTS).await?.elapsed.as_secs_f64();
            self.report.note(&format!("filled to {next} of {count} objects in {seconds:.1} s"));
        }
        sleep(nodes.write_delay).await;
        let data_mib = usage::disk_bytes(&self.cluster.data_dir_of(&nodes.endpoints[0])?)? >> 20;
        self.report.note(&format!("a data directory has {data_mib} MiB"));
        Ok(())
    }

    /// Returns the goal for light writes beside other work.
    async fn rest(&mut self) -> anyhow::Result<Goal> {
        let members = self.settle().await?;
        let rest = async {
            sleep(Duration::from_secs(self.arguments.seconds)).await;
            Ok(())
        };
        let ((), cost) = members.measure(self.objects, rest).await?;
        let rate = cost.writes.worst_rate();
        self.report.note(&format!("at rest, writes/s in the worst {WINDOW:?}: {rate:.1}"));
        self.report.note(&format!("at rest, {}", cost.details()));
        Ok(Goal::Rest { share: LIGHT_WRITES_GOAL_SHARE, rate })
    }

    async fn backup(&mut self, at_rest: Goal) -> anyhow::Result<()> {
        let expected = self.objects.expected_sample();
        let members = self.settle().await?;
        let save = Backup::save(self.cluster, &members.nodes.endpoints[0], self.dir);
        let (backup, cost) = members.measure(self.objects, save).await?;
        self.report.add("backup, s", cost.seconds, BACKUP_TIME_GOAL);
        self.report.add("backup, s/GiB", cost.seconds / self.gib, BACKUP_SCALING_GOAL);
        self.report.add("backup, MiB", backup.bytes as f64 / MIB, BACKUP_SIZE_GOAL);
        cost.report(self.report, "the backup", at_rest);
        backup.compare(&self.arguments.launch.programs, &expected, self.objects.count()).await?;
        self.report.note("the backup has the sampled keys as they were written");
        Ok(())
    }

    async fn new_member(&mut self, at_rest: Goal) -> anyhow::Result<()> {
        let members = self.settle().await?;
        let join = async {
            let learner = self.cluster.add_learner().await?;
            caught_up(&learner, &members.clients[0]).await?;
            Ok(learner)
        };
        let (learner, cost) = members.measure(self.objects, join).await?;
        self.report.add("until a new member serves, s", cost.seconds, NEW_MEMBER_GOAL);
        cost.report(self.report, "the new member", at_rest);

        let mut client = caught_up(&learner, &members.clients[0]).await?;
        self.objects.expected_sample().compare_member(&client).await?;
        let count =
            client.get(PREFIX, Some(GetOptions::new().with_prefix().with_count_only().with_serializable()));
        let count =
            timeout(STALL_TIMEOUT, count).await.context("a count had no answer")??.count().cast_unsigned();
        ensure!(count == self.objects.count(), "it has {count} keys instead of {}", self.objects.count());
        self.report
            .note(&format!("the new member has {count} keys, and the sampled ones as they were written"));

        self.cluster.remove_member(learner.id).await?;
        drop(learner.server);
        Ok(std::fs::remove_dir_all(learner.data_dir)?)
    }

    /// Waits until earlier work is on the disk.
    async fn settle(&self) -> anyhow::Result<Settled> {
        let nodes = self.cluster.nodes().await?;
        let clients = nodes.connect().await?;
        let quiet = timeout(SETTLE_TIMEOUT, usage::settle(&nodes.pids, Duration::ZERO)).await;
        if quiet.ok().transpose()?.is_none() {
            self.report.note("the members are still busy, which affects the next result");
        }
        rustix::fs::syncfs(File::open(self.dir)?)?;
        let state_file = self.cluster.data_dir_of(&nodes.endpoints[0])?.join(C::STATE_FILE);
        Ok(Settled { nodes, clients, state_file })
    }
}

/// The members, ready for a measurement.
struct Settled {
    nodes: Nodes,
    clients: Vec<Client>,
    /// That of the leader, which sends the backup and the snapshot.
    state_file: PathBuf,
}

impl Settled {
    async fn measure<T>(
        &self,
        objects: &Objects,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<(T, Cost)> {
        usage::reset_peak_memory(&self.nodes.pids)?;
        let sample = || Ok(usage::disk_bytes(&self.state_file)?);
        let state_bytes = sample()?;
        let work = LightWrites::beside(objects, &self.clients, work);
        let ((writes, done, elapsed), state_peak_bytes) = usage::peak_during(work, sample).await?;
        let memory_bytes = usage::peak_memory_bytes(&self.nodes.pids)?;
        Ok((
            done,
            Cost { seconds: elapsed.as_secs_f64(), writes, state_bytes, state_peak_bytes, memory_bytes },
        ))
    }
}

/// What some work took, and how the cluster fared meanwhile.
struct Cost {
    seconds: f64,
    writes: LightWrites,
    state_bytes: u64,
    state_peak_bytes: u64,
    memory_bytes: u64,
}

impl Cost {
    fn report(&self, report: &mut Report, work: &str, at_rest: Goal) {
        report.add(
            &format!("beside {work}, writes/s in the worst {WINDOW:?}"),
            self.writes.worst_rate(),
            at_rest,
        );
        report.note(&format!("beside {work}, {}", self.details()));
    }

    fn details(&self) -> String {
        format!(
            "longest pause {:.2} s; {} failed writes; the state file of {} MiB grew by {} MiB; peak memory {} MiB",
            self.writes.longest_pause().as_secs_f64(),
            self.writes.errors,
            self.state_bytes >> 20,
            self.state_peak_bytes.saturating_sub(self.state_bytes) >> 20,
            self.memory_bytes >> 20,
        )
    }
}

/// Waits until the learner serves current data, and returns a client of it.
async fn caught_up(learner: &Learner, voter: &Client) -> anyhow::Result<Client> {
    let (began, pid) = (Instant::now(), learner.server.pid()?);
    loop {
        let error = match timeout(STALL_TIMEOUT, read_current(learner, voter)).await {
            Ok(Ok(client)) => return Ok(client),
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        // This fails if the process has ended.
        usage::anonymous_memory_bytes(&[pid]).with_context(|| learner.server.last_words())?;
        ensure!(
            began.elapsed() < CATCH_UP_TIMEOUT,
            "it does not serve after {CATCH_UP_TIMEOUT:?}: {error:#}"
        );
    }
}

/// etcd's learners refuse linearizable reads, so a stale one is compared with a voter's.
async fn read_current(learner: &Learner, voter: &Client) -> anyhow::Result<Client> {
    let wanted = revision(voter, GetOptions::new()).await;
    sleep(LAG_MAX).await;
    let (wanted, client) = (wanted?, Access::default().connect(&learner.endpoint).await?);
    let served = revision(&client, GetOptions::new().with_serializable()).await?;
    ensure!(served >= wanted, "it is at revision {served} of {wanted}");
    Ok(client)
}

async fn revision(client: &Client, options: GetOptions) -> anyhow::Result<i64> {
    let reply = client.kv_client().get("revision", Some(options)).await?;
    Ok(reply.header().context("a reply has no header")?.revision())
}
