//! Formats messages between nodes: the name of each, and a summary of its content.

use quorate_core::membership::Update;
use quorate_core::raft::AppendOutcome;
use quorate_core::wire::Message;
use quorate_core::{control, gossip, membership, raft};

/// At most this many updates of a message are listed; the rest are counted.
const UPDATES_SHOWN: usize = 3;

/// A message in one phrase.
#[must_use]
pub fn message(message: &Message) -> String {
    let (name, text) = name_and_text(message);
    format!("{name} {text}").trim_end().to_string()
}

/// The name and a summary of a message. An `Append` without entries is called a heartbeat.
pub(crate) fn name_and_text(message: &Message) -> (&'static str, String) {
    match message {
        Message::Membership(message) => of_membership(message),
        Message::Raft(message) => of_raft(message),
        Message::Control(message) => of_control(message),
        Message::Gossip(message) => of_gossip(message),
    }
}

fn of_membership(message: &membership::Message) -> (&'static str, String) {
    use membership::Message as M;
    let (name, text) = match message {
        M::Ping(m) => ("Ping", m.probe.to_string()),
        M::Ack(m) => ("Ack", format!("{} of {}", m.probe, m.alive)),
        M::PingReq(m) => ("PingReq", format!("{} for {}", m.probe, m.target)),
        M::Nack(m) => ("Nack", m.probe.to_string()),
        M::Join(_) => ("Join", String::new()),
        M::JoinReply(_) => ("JoinReply", String::new()),
        M::Gossip(_) => ("Gossip", String::new()),
        M::Sync(_) => ("Sync", String::new()),
        M::SyncReply(m) => ("SyncReply", format!("in {} parts", m.parts.count_ones())),
        M::JoinRejected(m) => ("JoinRejected", m.reason.to_string()),
    };
    let updates = list(message.updates());
    (name, format!("{text} {updates}").trim().to_string())
}

fn list(updates: &[Update]) -> String {
    if updates.is_empty() {
        return String::new();
    }
    let mut shown: Vec<String> = updates.iter().take(UPDATES_SHOWN).map(update).collect();
    if updates.len() > UPDATES_SHOWN {
        shown.push(format!("{} more", updates.len() - UPDATES_SHOWN));
    }
    format!("[{}]", shown.join(", "))
}

fn update(update: &Update) -> String {
    let (node, incarnation, state) = (update.node, update.incarnation, update.state);
    let evidence = update.evidence.as_ref();
    let by = evidence.map_or_default(|by| format!(" by {}", by.accuser));
    format!("{node} {incarnation} {state:?}{by}")
}

fn of_raft(message: &raft::Message) -> (&'static str, String) {
    use raft::Message as M;
    let answer = |granted, term| match granted {
        true => format!("granted in term {term}"),
        false => format!("refused in term {term}"),
    };
    let campaign = |term, index, of| format!("for term {term}, log ends at {index} of term {of}");
    match message {
        M::PreVote(m) => ("PreVote", campaign(m.term, m.last_index, m.last_term)),
        M::PreVoteReply(m) => ("PreVoteReply", answer(m.granted, m.term)),
        M::Vote(m) => ("Vote", campaign(m.term, m.last_index, m.last_term)),
        M::VoteReply(m) => ("VoteReply", answer(m.granted, m.term)),
        M::Append(m) => {
            let text = format!("of term {}, commit {}", m.term, m.commit);
            let after = m.prev_index;
            match m.entries.len() {
                0 => ("Heartbeat", format!("{text}, after {after}")),
                count => ("Append", format!("{text}, {count} entries after {after}")),
            }
        }
        M::AppendReply(m) => {
            let outcome = match m.outcome {
                AppendOutcome::Matched { index } => format!("matched {index}"),
                AppendOutcome::Syncing => "waits for its disk".to_string(),
                AppendOutcome::Following => "follows".to_string(),
                AppendOutcome::Conflict { index, term } => {
                    format!("conflict, at most {index} of term {term}")
                }
            };
            ("AppendReply", format!("in term {}: {outcome}", m.term))
        }
        M::TimeoutNow(m) => ("TimeoutNow", format!("in term {}", m.term)),
        M::InstallSnapshot(m) => {
            let (of, from, len) = (&m.part.of, m.part.offset, m.part.bytes.len());
            let text = format!("of {}, {len} bytes from {from} of {}", of.index, of.len);
            ("InstallSnapshot", format!("in term {} {text}", m.term))
        }
        M::SnapshotReply(m) => {
            let text = format!("in term {} of {}: {} bytes", m.term, m.index, m.held);
            ("SnapshotReply", text)
        }
        M::ReadIndex(m) => ("ReadIndex", m.number.to_string()),
        M::ReadIndexReply(m) => {
            let index = m.index.map(|index| index.to_string());
            let index = index.unwrap_or_else(|| "refused".to_string());
            ("ReadIndexReply", format!("{}: {index}", m.number))
        }
        M::Heartbeat(m) => ("Heartbeat", format!("term {}", m.term)),
        M::LeaderStepDown(m) => ("LeaderStepDown", format!("led term {}", m.term)),
        M::NewLog(m) => ("NewLog", format!("{:016x}", m.id)),
        M::NewLogReply(m) => {
            let text = match (m.yours, m.own) {
                (Some(_), Some(_)) => "log id noted; the sender's log is new too",
                (Some(_), None) => "log id known from the bootstrap",
                (None, _) => "log id unknown; a cluster exists",
            };
            ("NewLogReply", text.to_string())
        }
        M::VoterQuery(m) => ("VoterQuery", format!("does {} vote?", m.node)),
        M::VoterInfo(m) => {
            let votes = if m.has_vote { "votes" } else { "does not vote" };
            let text = format!("{} {votes}, as of entry {}", m.node, m.last_index);
            ("VoterInfo", text)
        }
    }
}

fn of_control(message: &control::Message) -> (&'static str, String) {
    match message {
        control::Message::Forward(m) => {
            let (client, request) = (m.envelope.client, m.envelope.request);
            ("Forward", format!("request {request} of {client}"))
        }
        control::Message::Answer(m) => {
            let outcome = match &m.outcome {
                Ok(_) => format!("done at {}", m.index),
                Err(refused) => format!("refused: {refused}"),
            };
            let text = format!("to request {} of {}, {outcome}", m.request, m.client);
            ("Answer", text)
        }
        control::Message::AdmissionQuery(m) => ("AdmissionQuery", format!("after {}", m.applied)),
        control::Message::AdmissionInfo(m) => {
            let text = format!("{} voters not removed at {}", m.voters.len(), m.applied);
            ("AdmissionInfo", text)
        }
    }
}

fn of_gossip(message: &gossip::Message) -> (&'static str, String) {
    use gossip::Message as M;
    match message {
        M::Digest(m) => ("Digest", format!("{:016x}", m.root)),
        M::PartHashes(_) => ("PartHashes", String::new()),
        M::Summary(m) => ("Summary", format!("of {} nodes", m.versions.len())),
        M::Updates(m) => ("Updates", format!("of {} nodes", m.updates.len())),
    }
}
