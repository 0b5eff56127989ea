//! `quorate backup`, `restore` and `recover`: disaster recovery after a majority of the voters is
//! permanently lost. `docs/recovery.md` is the runbook.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_tokio::core::quorum::{self, Verdict};
use quorate_tokio::core::voters::Voters;
use quorate_tokio::id::{Generation, MachineName};
use quorate_tokio::{
    Backup, Builder, ClusterNetworkManager, DATA_DIRECTORY, LOCK_FILE, NodeId, Survivor,
};
use rustix::process::geteuid;

use crate::output::Result;
use crate::{certs, cluster};

/// What to do after the first node runs. With `voters`, empty nodes may bootstrap a second cluster.
const OTHERS: &str = "On each other node, move away the data directory and the files of states on \
                      disk, and delete `voters` from quorate.toml. Then start them, and let them \
                      join it.";
/// The runbook's section on a state on disk that has entries which the log lacks.
const STATE_AHEAD: &str = "docs/recovery.md, \"A state on disk may be ahead of the log\"";

#[derive(Args)]
pub(crate) struct BackupOptions {
    #[command(flatten)]
    target: cluster::Target,
    /// The new file. It holds the cluster's data in the clear.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

#[derive(Args)]
pub(crate) struct RestoreOptions {
    /// The file that `quorate backup` wrote.
    backup: PathBuf,
    /// The home directory of the stopped node that bootstraps the cluster, such as certs/n1.
    /// Default: $QUORATE_HOME, or ./quorate.
    #[arg(long, value_name = "DIRECTORY")]
    home: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct RecoverOptions {
    /// The home directories of all nodes that are left, or copies of them, such as certs/n4. The
    /// nodes must be stopped.
    #[arg(required = true, value_name = "DIRECTORY")]
    homes: Vec<PathBuf>,
    /// Perform the recovery. Without this, only show what would be done and what may be lost.
    #[arg(long)]
    yes: bool,
}

pub(crate) async fn backup(options: &BackupOptions) -> Result<String> {
    let backup = options.target.connect().await?.backup().await?;
    let bytes = backup.encode();
    certs::create_whole(&options.out, &bytes)?;
    Ok(format!(
        "{}: {} bytes, the cluster {} as of entry {}\n",
        options.out.display(),
        bytes.len(),
        backup.cluster,
        backup.snapshot.meta().index
    ))
}

pub(crate) async fn restore(options: &RestoreOptions) -> Result<String> {
    let (file, home) = (
        options.backup.display(),
        cluster::home(options.home.as_ref()),
    );
    let bytes = std::fs::read(&options.backup);
    let bytes = bytes.map_err(|error| format!("cannot read {file}: {error}"))?;
    let backup = Backup::decode(&bytes).map_err(|error| format!("{file}: {error}"))?;
    refuse_root(&home)?;
    stopped(&home).restore(&backup).await?;
    Ok(format!(
        "{}: begins with the state of the cluster {} as of entry {}. Move away this node's files \
         of states on disk, then start it first. Restore on no other node: each restore begins a \
         cluster of its own. {OTHERS}\n",
        home.display(),
        backup.cluster,
        backup.snapshot.meta().index
    ))
}

pub(crate) async fn recover(options: &RecoverOptions) -> Result<String> {
    let mut found = Vec::new();
    for home in &options.homes {
        let data = home.join(DATA_DIRECTORY);
        let exists = data.try_exists();
        let exists = exists.map_err(|error| format!("cannot read {}: {error}", data.display()))?;
        if home.is_dir() && !exists {
            let data = data.display();
            let hint = "if the program sets `data_dir`, make a symbolic link to that directory";
            return Err(format!("{data} does not exist; {hint}").into());
        }
        if !data.join(LOCK_FILE).exists() {
            // Examining it would create that file.
            refuse_root(home)?;
        }
        let survivor = stopped(home).examine().await;
        let survivor = survivor.map_err(|error| format!("{}: {error}", home.display()))?;
        found.push((survivor, home));
    }
    let best = (found.iter()).max_by_key(|(it, _)| (it.progress(), !it.is_witness));
    let Some((best, home)) = best else {
        return Err("no directory was named".into());
    };
    let survivors: Vec<&Survivor> = found.iter().map(|(survivor, _)| survivor).collect();
    refuse_mixed(&survivors, best)?;
    let mut text = prospects(&survivors, best)?;
    if !options.yes {
        text += "Nothing is changed yet. Make sure that no other node of this cluster runs, then \
                 add --yes.\n";
        return Ok(text);
    }
    refuse_root(home)?;
    stopped(home).recover().await?;
    let (node, index, home) = (best.node, best.index, home.display());
    let first = match best.kept_apart.is_empty() {
        true => format!("move away the files of {node}'s states on disk"),
        false => format!(
            "check that no state named above is beyond entry {index}, and move away the files of \
             {node}'s other states on disk"
        ),
    };
    writeln!(
        text,
        "Done. First {first} ({STATE_AHEAD}). Then start {node} with the home {home}. {OTHERS}"
    )?;
    Ok(text)
}

/// Names the states whose files a recovered node needs, after a space; nothing if there are none.
fn keep_files(kept_apart: &[MachineName]) -> String {
    let names = Vec::from_iter(kept_apart.iter().map(|it| format!("`{it}`"))).join(", ");
    match kept_apart.is_empty() {
        true => String::new(),
        false => format!(" Keep the files of {names}: the log cannot build these states again."),
    }
}

/// Refuses survivors of different clusters, bootstraps or generations. They reject each other, so
/// they form no majority together, and their logs cannot be compared.
fn refuse_mixed(survivors: &[&Survivor], best: &Survivor) -> Result<()> {
    if let Some(other) = survivors.iter().find(|it| it.cluster != best.cluster) {
        return Err(format!(
            "{} is a node of the cluster {}, and {} of the cluster {}: name only the directories \
             of one cluster",
            best.node, best.cluster, other.node, other.cluster
        )
        .into());
    }
    let mut known = survivors.iter().filter(|it| it.bootstrap_id.is_some());
    if let Some(first) = known.next()
        && let Some(other) = known.find(|it| it.bootstrap_id != first.bootstrap_id)
    {
        return Err(format!(
            "the cluster was bootstrapped twice, and the logs of {} and {} have nothing in common: \
             name only the directories whose data you want to keep",
            first.node, other.node
        )
        .into());
    }
    let is_newest = |it: &&Survivor| it.generation == best.generation;
    let (newest, older): (Vec<&Survivor>, Vec<_>) = survivors.iter().copied().partition(is_newest);
    if older.is_empty() {
        return Ok(());
    }
    let [newest, older] = [newest, older].map(|all| list(all.iter().map(|it| &it.node)));
    Err(format!(
        "the cluster was already recovered or restored: its newest generation is on {newest}, an \
         older one on {older}. Start {newest}, then {older} with the data directory and the \
         files of states on disk moved away; what only an older generation has is LOST. If the \
         newest generation has lost its majority too, name only its nodes"
    )
    .into())
}

/// Describes the consequences of recovering from the best survivor.
fn prospects(survivors: &[&Survivor], best: &Survivor) -> Result<String> {
    let here: BTreeSet<NodeId> = survivors.iter().map(|it| it.node).collect();
    let majority = best.voters.tally(|node| Some(here.contains(&node)));
    let keep = keep_files(&best.kept_apart);
    if best.voters.is_only(best.node) && best.generation > Generation::default() {
        let node = best.node;
        return Err(format!(
            "{node} was already recovered or restored: start it. If it has not run since, first \
             move away its files of states on disk, except those that you are told to keep: check \
             those ({STATE_AHEAD}).{keep} {OTHERS}"
        )
        .into());
    }
    let mut text = String::new();
    if majority == Verdict::Won {
        let is_stuck = is_unknown_voter(survivors, best);
        let (here, best) = (list(here.iter()), best.node);
        let fact = format!("{here} are a majority of the voters");
        if !is_stuck {
            return Err(
                format!("{fact}: start them, and the cluster continues without loss").into(),
            );
        }
        writeln!(
            text,
            "{fact}, but can elect no leader: only {best} knows that it has become one."
        )?;
    }
    for survivor in survivors {
        let Survivor {
            node,
            index,
            term,
            torn,
            ..
        } = survivor;
        writeln!(text, "{node}: the last entry is {index}, of term {term}")?;
        if *torn > 0 {
            writeln!(
                text,
                "{node}: the log ends in {torn} torn bytes, as after a crash. If this directory is \
                 a copy, compare it with the original: it may lack acknowledged entries."
            )?;
        }
    }
    let missing: BTreeSet<NodeId> = best.voters.iter().filter(|it| !here.contains(it)).collect();
    let missing_decide = could_decide(&best.voters, &missing);
    let (missing, is_witness, best) = (list(missing.iter()), best.is_witness, best.node);
    if missing_decide {
        writeln!(
            text,
            "{missing} could decide without the nodes above. What they did after {best}'s last \
             entry is LOST, and nobody can tell how much that is."
        )?;
    } else {
        writeln!(
            text,
            "{missing} could decide nothing alone: {best} has everything that was acknowledged."
        )?;
    }
    writeln!(
        text,
        "{best} becomes the only voter of a new generation of the cluster. It refuses every other \
         node until that node has an empty data directory.{keep}"
    )?;
    if is_witness {
        writeln!(
            text,
            "{best} is a witness: the first other node that joins gets its vote and every role. So \
             after {best}, start the node with the newest data first, alone, and wait until it \
             holds the roles."
        )?;
    }
    Ok(text)
}

/// Whether the survivors need `best` as their leader, but have all missed its promotion. They would
/// elect it only if another node confirmed that it votes.
fn is_unknown_voter(survivors: &[&Survivor], best: &Survivor) -> bool {
    let others = || survivors.iter().filter(|it| it.node != best.node);
    let is_other = |node| Some(others().any(|it| it.node == node));
    let is_helpless = |it: &&Survivor| {
        !it.voters.contains(best.node) && it.voters.tally(is_other) != Verdict::Won
    };
    best.voters.contains(best.node) && !best.voters.is_only(best.node) && others().all(is_helpless)
}

/// Whether the missing nodes may have decided something alone. During a change of the voters, a
/// majority of either half is enough: the new voters may have finished the change, and the old ones
/// may have dropped it.
fn could_decide(voters: &Voters, missing: &BTreeSet<NodeId>) -> bool {
    let wins = |half| quorum::tally(half, |node| Some(missing.contains(&node))) == Verdict::Won;
    wins(voters.now()) || wins(voters.before())
}

fn list<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> String {
    let nodes: Vec<String> = nodes.map(NodeId::to_string).collect();
    nodes.join(", ")
}

/// Refuses to let root create files in the log of another user, whose node could not open them.
fn refuse_root(home: &Path) -> Result<()> {
    let found = home.join(DATA_DIRECTORY).metadata();
    match found.or_else(|_| home.metadata()).map(|it| it.uid()) {
        Ok(owner) if owner != 0 && geteuid().is_root() => Err(format!(
            "{} belongs to another user, who could not open the files that root creates: put \
             `sudo -u '#{owner}'` before this command, or `chown` it if the node runs as root",
            home.display()
        )
        .into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// A builder for a stopped node, used only to access its files.
fn stopped(home: &Path) -> Builder {
    ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into()).home(home)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_of_either_half_of_joint_voters_could_decide() {
        let set = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
        let settled = Voters::of(set(&[1, 2, 3]));
        let joint = settled.changing_to(set(&[3, 4, 5]));
        for (voters, missing, decide) in [
            (&settled, [1, 2], true),
            (&settled, [1, 4], false),
            (&joint, [1, 2], true),
            (&joint, [4, 5], true),
            (&joint, [1, 4], false),
        ] {
            let found = could_decide(voters, &set(&missing));
            assert_eq!(found, decide, "{missing:?} of {voters}");
        }
    }

    #[test]
    fn states_that_the_log_cannot_build_again_are_named_and_kept() {
        let names = ["orders", "users"].map(|it| MachineName::new(it).unwrap());
        assert!(keep_files(&names).contains("Keep the files of `orders`, `users`:"));
    }
}
