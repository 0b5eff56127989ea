//! Health checks with the paths of Patroni, and the orders of operators.
//!
//! Over TCP a node only reports its status. Orders arrive through a Unix socket in its home
//! directory, which the operating system protects.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_tokio::NodeId;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::Failure;
use crate::decisions::{Decisions, Order};
use crate::node::{Node, State, Status};
use crate::server::POLL_INTERVAL;

/// The socket for orders, in the node's home directory.
const SOCKET: &str = "postgres.sock";
/// How long a request may take to arrive, and how long it may be.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_MAX: u64 = 8192;
/// A further health check closes the oldest: anybody may connect, and a failover needs descriptors.
const CHECKS_MAX: usize = 128;
/// The pause after a connection was not accepted, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// A standby that has not streamed for this long does not know its lag: it may be cut off.
const LAG_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn serve(node: Arc<Node>, home: &Path) -> Result<(), Failure> {
    let socket = home.join(SOCKET);
    let _none = std::fs::remove_file(&socket);
    let orders = UnixListener::bind(socket)?;
    if let Some(address) = node.config.http {
        let checks = TcpListener::bind(address).await?;
        let accept = async move || checks.accept().await;
        tokio::spawn(answer_all(node.clone(), accept, false));
    }
    tokio::spawn(answer_all(node, async move || orders.accept().await, true));
    Ok(())
}

/// Answers each connection that `accept` returns in a task of its own.
async fn answer_all<S, A>(
    node: Arc<Node>,
    accept: impl AsyncFn() -> io::Result<(S, A)>,
    may_order: bool,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let mut open = VecDeque::<JoinHandle<()>>::new();
    loop {
        let Ok((stream, _)) = accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        open.retain(|it| !it.is_finished());
        if !may_order && open.len() >= CHECKS_MAX {
            open.pop_front().inspect(JoinHandle::abort);
        }
        open.push_back(tokio::spawn(answer(node.clone(), stream, may_order)));
    }
}

/// Gives the node of this directory an order, and returns its answer.
pub(crate) async fn ask(home: &Path, method: &str, target: &str) -> Result<Value, Failure> {
    let socket = home.join(SOCKET);
    let mut stream = UnixStream::connect(&socket).await.map_err(|error| {
        let socket = socket.display();
        format!("{socket}: {error}. Does this node run, and has it joined its cluster?")
    })?;
    let request = format!("{method} {target} HTTP/1.1\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let stopped = "this node stopped before it answered. An order may still run: see `list`";
    let (head, body) = answer.split_once("\r\n\r\n").ok_or(stopped)?;
    let body: Value = serde_json::from_str(body)?;
    match head.starts_with("HTTP/1.1 200") {
        true => Ok(body),
        false => Err(body["error"].as_str().unwrap_or(head).into()),
    }
}

async fn answer(node: Arc<Node>, stream: impl AsyncRead + AsyncWrite + Unpin, may_order: bool) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    let arrived = async {
        let mut limited = (&mut stream).take(REQUEST_MAX);
        while !head.ends_with("\r\n\r\n") && limited.read_line(&mut head).await? > 0 {}
        Ok::<_, io::Error>(())
    };
    if !matches!(timeout(REQUEST_TIMEOUT, arrived).await, Ok(Ok(()))) {
        return;
    }
    let mut words = head.split(' ');
    let (method, target) = (words.next().unwrap_or(""), words.next().unwrap_or("/"));
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let of_query = |key: &str| {
        let mut pairs = query.split('&').filter_map(|it| it.split_once('='));
        pairs.find(|(name, _)| *name == key).map(|(_, value)| value)
    };
    let (is_ok, body) = match method {
        "GET" | "HEAD" | "OPTIONS" => check(&node, path, of_query("lag")).await,
        "POST" if may_order => match order(&node, path, of_query("node")).await {
            Ok(()) => (true, json!({})),
            Err(error) => (false, json!({ "error": error.to_string() })),
        },
        _ => (false, json!({ "error": "orders are taken on the node" })),
    };
    let status = ["503 Service Unavailable", "200 OK"][usize::from(is_ok)];
    let mut body = body.to_string();
    if matches!(method, "HEAD" | "OPTIONS") {
        body.clear();
    }
    let answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n{body}",
        body.len()
    );
    let _asker_gone = stream.write_all(answer.as_bytes()).await;
    let _asker_gone = stream.shutdown().await;
}

/// Whether the node passes the check that the path names, and its status.
async fn check(node: &Node, path: &str, lag_max: Option<&str>) -> (bool, Value) {
    let mut own = node.status.borrow().clone();
    let is_up = |it: &Status| matches!(it.state, State::Running | State::Streaming);
    if is_up(&own) && !node.server.accepts() {
        // It restarts, or was stopped during a pause.
        (own.is_primary, own.state) = (false, State::Stopped);
    }
    let decided = node.decided();
    let mut statuses = node.statuses().await;
    statuses.retain(|it| it.node != own.node);
    statuses.push(own.clone());
    for it in &mut statuses {
        // A dead primary's last status stays for a while.
        it.is_primary &= decided.primary.is_some_and(|(last, _)| last == it.node);
    }
    let primary = statuses.iter().find(|it| it.is_primary);
    let end = primary.map_or(node.last_position.load(Ordering::SeqCst), |it| it.position);
    let streamed = *node.last_streamed.lock().await;
    let knows_lag = streamed.is_some_and(|at| at.elapsed() < LAG_TIMEOUT);
    let lag = end.saturating_sub(own.replayed);
    let is_near = lag_max.is_none_or(|max| knows_lag && bytes(max).is_some_and(|max| lag <= max));
    // A standby serves reads also while there is no primary to stream from.
    let is_readable = is_up(&own) && !own.is_primary && streamed.is_some();
    let is_replica = is_readable && !own.tags.noloadbalance && is_near;
    let is_synchronous = decided.synchronous.contains(&own.node);
    let is_ok = match path {
        "/" | "/primary" | "/leader" | "/master" | "/read-write" => own.is_primary,
        "/replica" => is_replica,
        "/read-only" => own.is_primary || is_replica,
        "/sync" | "/synchronous" => is_replica && is_synchronous,
        "/async" | "/asynchronous" => is_replica && !is_synchronous,
        "/health" | "/readiness" => is_up(&own),
        "/liveness" | "/patroni" => true,
        "/cluster" => {
            let alive = node.manager.get_alive_members().await.unwrap_or_default();
            let member = |name: NodeId| {
                let is_alive = alive.iter().any(|it| it.node == name);
                match statuses.iter().find(|it| it.node == name && is_alive) {
                    Some(it) => describe(it, primary, &decided.synchronous),
                    None => json!({ "name": name.to_string(), "role": "", "state": "down" }),
                }
            };
            let mut all = node.others().await.unwrap_or_default();
            all.insert(node.me);
            let members: Vec<Value> = all.into_iter().map(member).collect();
            let pause = decided.pause.is_some();
            return (true, json!({ "members": members, "pause": pause }));
        }
        _ => return (false, json!({ "error": "there is no such path" })),
    };
    (is_ok, describe(&own, primary, &decided.synchronous))
}

fn describe(it: &Status, primary: Option<&Status>, synchronous: &BTreeSet<NodeId>) -> Value {
    let role = match it.is_primary {
        true => "primary",
        false if synchronous.contains(&it.node) => "sync_standby",
        false => "replica",
    };
    let lag = primary.map(|primary| primary.position.saturating_sub(it.replayed));
    json!({
        "name": it.node.to_string(),
        "role": role,
        "state": it.state,
        "host": it.server.ip(),
        "port": it.server.port(),
        "timeline": it.timeline,
        "lag": lag,
        "pending_restart": it.pending_restart,
        "tags": it.tags,
    })
}

/// Parses a size such as `16MB`.
fn bytes(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|it: char| !it.is_ascii_digit());
    let factor = match text[digits.len()..].to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "kb" => 1 << 10,
        "mb" => 1 << 20,
        "gb" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

async fn order(node: &Node, path: &str, name: Option<&str>) -> Result<(), Failure> {
    let mut all = node.others().await?.into_iter().chain([node.me]);
    let named = name.and_then(|name| all.find(|it| it.to_string() == name));
    if name.is_some() && named.is_none() {
        return Err("there is no such node".into());
    }
    let (to, order) = match path {
        "/pause" => return node.pause(true).await,
        "/resume" => return node.pause(false).await,
        "/switchover" => {
            let primary = node.role.holder().ok_or("there is no primary")?;
            if named == Some(primary.node) {
                return Err(format!("{} is the primary already", primary.node).into());
            }
            let is_nofailover = |it: &Status| Some(it.node) == named && it.tags.priority() == 0;
            if node.statuses().await.iter().any(is_nofailover) {
                return Err("its tags say that it never becomes the primary".into());
            }
            (primary.node, Order::SwitchOver(named))
        }
        "/failover" => {
            let named = named.ok_or("which node?")?;
            // Otherwise the cluster would wait for it, even if the last primary returns.
            check_is_up(node, named).await?;
            return node.accept_loss(named).await;
        }
        "/restart" => (named.unwrap_or(node.me), Order::Restart),
        "/reinitialize" => (named.unwrap_or(node.me), Order::Reinitialise),
        _ => return Err("there is no such order".into()),
    };
    let decided = node.decided();
    let is_primary = decided.primary.is_some_and(|(last, _)| last == to);
    if order == Order::Reinitialise && is_primary {
        return Err(format!("{to} is the primary, so it has nothing to copy").into());
    }
    check_is_up(node, to).await?;
    // This node may not have applied the last promotion yet.
    let latest = node.decisions.read(Decisions::clone).await?;
    let epoch = node.role.state().unwrap_or_default().epoch;
    let is_serving = latest.primary == Some((to, epoch))
        && (node.statuses().await.iter()).any(|it| it.node == to && it.is_primary);
    if decided.pause.is_some() && !is_serving {
        return Err("the cluster is paused: `resume` first".into());
    } else if node.role.holder().is_some_and(|it| it.node == to) && !is_serving {
        // It reads no orders while it waits, and would run this one after its promotion.
        return Err(format!("{to} holds the role, and is not the primary yet: see its log").into());
    } else if let Order::SwitchOver(next) = order {
        node.choose_successor(to, next, &latest.synchronous).await?;
        // A learner can only release the role. The leader then picks a voter, but not in a pause.
        let votes = node.manager.status().await?.voters.contains(to);
        if !votes && (next.is_some() || latest.pause.is_some()) {
            return Err(format!(
                "{to}, the primary, has no vote, so it cannot hand over to a named node or in a \
                 pause: give it one first by `quorate voters ADDRESS --add {to}`"
            )
            .into());
        }
    }
    node.give_order(to, order).await?;
    if path == "/reinitialize" && node.decided().primary.is_some_and(|(last, _)| last == to) {
        return Err(format!("{to} has become the primary, perhaps with its old data").into());
    } else if path == "/switchover" {
        // The log names a new primary before it is promoted.
        let has_moved = async || {
            let new = node.decided().primary.filter(|(_, since)| *since > epoch);
            let serves = |it: &Status| it.is_primary && new.is_some_and(|new| new.0 == it.node);
            node.statuses().await.iter().any(serves)
        };
        let moved = async {
            while !has_moved().await {
                sleep(POLL_INTERVAL).await;
            }
        };
        let late = |_| match node.role.state().is_some_and(|it| it.epoch == epoch) {
            true => {
                format!("{to} still holds the role, and may have given up; see its log")
            }
            false => "there is no new primary yet; see `list` and the logs of the nodes".into(),
        };
        timeout(2 * REQUEST_TIMEOUT, moved).await.map_err(late)?;
        let new = node.decided().primary.map(|(new, _)| new);
        if new == Some(to) {
            return Err(format!("{to} has become the primary again; its log says why").into());
        } else if let Some((new, named)) = new.zip(named).filter(|(new, named)| new != named) {
            return Err(format!("{new} has become the primary, and not {named}").into());
        }
    }
    Ok(())
}

async fn check_is_up(node: &Node, other: NodeId) -> Result<(), Failure> {
    let alive = node.manager.get_alive_members().await?;
    let is_up = other == node.me || alive.iter().any(|it| it.node == other);
    is_up.ok_or_else(|| format!("{other} is down").into())
}

/// The members as a table.
pub(crate) fn table(cluster: &Value) -> String {
    let mut text =
        "node  role          state      address                 TL  lag, bytes".to_owned();
    for it in cluster["members"].as_array().into_iter().flatten() {
        let word = |key: &str| it[key].as_str().unwrap_or("").to_owned();
        let (name, role, state) = (word("name"), word("role"), word("state"));
        let number = |key: &str| it[key].as_u64().map_or_default(|it| it.to_string());
        let address = it["port"].as_u64().map(|port| match word("host") {
            host if host.contains(':') => format!("[{host}]:{port}"),
            host => format!("{host}:{port}"),
        });
        let (address, timeline, lag) = (
            address.unwrap_or_default(),
            number("timeline"),
            number("lag"),
        );
        let _ = write!(
            text,
            "\n{name:<6}{role:<14}{state:<11}{address:<22}{timeline:>4}{lag:>12}"
        );
        if it["pending_restart"] == true {
            text.push_str("  restart pending");
        }
    }
    if cluster["pause"] == true {
        text.push_str("\npaused");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_an_ipv6_address_in_brackets() {
        let members = ["2001:db8::1", "10.0.0.1"].map(|host| json!({ "host": host, "port": 5432 }));
        let text = table(&json!({ "members": members }));
        assert!(text.contains(" [2001:db8::1]:5432 "), "{text}");
        assert!(text.contains(" 10.0.0.1:5432 "), "{text}");
    }
}
