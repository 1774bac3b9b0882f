//! Limits the memory of each node with a control group, of version 1 or 2.
//!
//! # Invariants
//! - All groups are new children of the one that this process was started in, whose limits keep applying.
//! - They are removed with the handle, which must therefore outlive the nodes.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

/// What differs between the versions.
struct Version {
    mount: &'static str,
    limit_file: &'static str,
    /// A zero in it prevents swapping. A kernel without swap may lack it.
    swap_file: &'static str,
    events_file: &'static str,
}

const V1: Version = Version {
    mount: "/sys/fs/cgroup/memory",
    limit_file: "memory.limit_in_bytes",
    swap_file: "memory.swappiness",
    events_file: "memory.oom_control",
};

const V2: Version = Version {
    mount: "/sys/fs/cgroup",
    limit_file: "memory.max",
    swap_file: "memory.swap.max",
    events_file: "memory.events",
};

/// See the module.
pub struct MemoryLimit {
    version: Version,
    parent: PathBuf,
    /// The name of each child begins with this.
    prefix: String,
    /// Whether this process is in a child too. Version 2 limits children only while their parent has no
    /// process.
    has_moved: bool,
}

impl MemoryLimit {
    /// Must be called before this process has children.
    pub fn new() -> anyhow::Result<Self> {
        let groups = procfs::process::Process::myself()?.cgroups()?.0;
        let v1 = groups.iter().find(|group| group.controllers.iter().any(|name| name == "memory"));
        let v2 = groups.iter().find(|group| group.hierarchy == 0);
        let own = v1.or(v2).context("this process has no control group for memory")?;
        let version = if v1.is_some() { V1 } else { V2 };
        let parent = Path::new(version.mount).join(own.pathname.trim_start_matches('/'));
        let pid = std::process::id().to_string();
        let mut limit = Self { version, parent, prefix: format!("aspen-bench-{pid}-"), has_moved: false };
        let child = limit.parent.join(format!("{}client", limit.prefix));
        fs::create_dir(&child)
            .with_context(|| format!("cannot create {}. Run this as root", child.display()))?;
        if v1.is_none() {
            ensure!(
                fs::read_to_string(limit.parent.join("cgroup.procs"))?.trim() == pid,
                "{} has other processes. Start this in a control group of its own",
                limit.parent.display()
            );
            write(&child.join("cgroup.procs"), &pid)?;
            limit.has_moved = true;
            write(&limit.parent.join("cgroup.subtree_control"), "+memory")?;
        }
        Ok(limit)
    }

    /// The command that starts a node in a new group with this limit, which the node then sees from its
    /// start.
    pub fn launcher(&self, bytes: u64) -> Vec<String> {
        let Version { limit_file, swap_file, .. } = self.version;
        let script = format!(
            r#"group="$0$$"
            mkdir "$group"
            echo {bytes} >"$group/{limit_file}"
            if [ -e "$group/{swap_file}" ]; then echo 0 >"$group/{swap_file}"; fi
            echo $$ >"$group/cgroup.procs"
            exec "$@""#
        );
        vec!["sh".to_owned(), "-ec".to_owned(), script, self.parent.join(&self.prefix).display().to_string()]
    }

    /// How many processes in the groups the kernel has killed for lack of memory.
    pub fn kills(&self) -> anyhow::Result<u64> {
        let mut kills = 0;
        for child in self.children()? {
            let events = fs::read_to_string(child.join(self.version.events_file))?;
            let count = events.lines().find_map(|line| line.strip_prefix("oom_kill "));
            kills += count.context("the kernel does not count its kills")?.parse::<u64>()?;
        }
        Ok(kills)
    }

    fn children(&self) -> anyhow::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(&self.parent)?.collect::<Result<Vec<_>, _>>()?;
        let own =
            entries.iter().filter(|entry| entry.file_name().to_string_lossy().starts_with(&self.prefix));
        Ok(own.map(fs::DirEntry::path).collect())
    }

    fn remove(&self) -> anyhow::Result<()> {
        if self.has_moved {
            write(&self.parent.join("cgroup.subtree_control"), "-memory")?;
            write(&self.parent.join("cgroup.procs"), &std::process::id().to_string())?;
        }
        Ok(self.children()?.iter().try_for_each(fs::remove_dir)?)
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("cannot remove the groups {}*: {error:#}", self.parent.join(&self.prefix).display());
        }
    }
}

fn write(file: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(file, text).with_context(|| format!("cannot write {text} to {}", file.display()))
}
