//! Monitors certificates while the node runs: those of connected peers, and its own.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_lite::FutureExt as _;

use crate::config;
use crate::error::ReloadError;
use crate::event::ClusterEvent;
use crate::health::describe_expiry;
use crate::holder::Name;
use crate::identity::Identity;
use crate::link::Connection;
use crate::link::external::Operation;
use crate::node_context::NodeContext;
use crate::peer_refusal::PeerRefusal;
use crate::runtime::Runtime;
use crate::tls::Settings;
use crate::yielding::yield_now;

/// How often certificates are checked again.
const INTERVAL: Duration = Duration::from_secs(60);
/// How often the identity files are checked for changes.
const FILES_INTERVAL: Duration = Duration::from_secs(5);

/// Checks all certificates periodically until the node stops.
pub(crate) async fn run<S: Runtime>(context: Arc<NodeContext<S>>) {
    announce_own(&context);
    while context.tasks.pause(INTERVAL).await {
        disconnect_untrusted(&context).await;
        announce_own(&context);
    }
}

/// Ends the connections to peers that are no longer trusted: their certificates have expired, or
/// the authorities and lists have changed. It yields after each connection: a thousand take 200 ms,
/// and the node may share this thread.
async fn disconnect_untrusted<S: Runtime>(context: &NodeContext<S>) {
    for connection in context.registry.all() {
        // A reload may replace the settings during the pass.
        disconnect_if_untrusted(context, &context.access.settings(), &connection);
        yield_now::<S>().await;
    }
}

/// Closes one connection if its peer is no longer trusted.
pub(crate) fn disconnect_if_untrusted<S: Runtime>(
    context: &NodeContext<S>,
    settings: &Settings,
    connection: &Connection,
) {
    let checked = settings.recheck(connection.certificates());
    let mut refused = checked.err().map(|error| PeerRefusal::of_tls(&error));
    // The peer's right to send to the host was checked only when it connected.
    if let Some(external) = connection.peer().external()
        && refused.is_none()
    {
        let right = context.access.authorize(&external.holder, Operation::Send);
        match (right, &external.forbidden) {
            (Err(reason), None) => refused = Some(reason),
            // The peer has gained the right, which takes effect when it reconnects.
            (Ok(()), Some(_)) => connection.cut(),
            (Ok(()), None) | (Err(_), Some(_)) => {}
        }
    }
    if let Some(reason) = refused {
        context.refuse(connection.address(), reason);
        connection.cut();
    }
}

/// Installs a new identity for the same node, and closes the connections that it rejects.
pub(crate) fn reload<S: Runtime>(
    context: &NodeContext<S>,
    identity: &Identity,
) -> Result<(), ReloadError> {
    loop {
        let known = context.access.settings();
        if install(context, &known, renew(&context.name, &known, identity)?) {
            break;
        }
    }
    let settings = context.access.settings();
    for connection in context.registry.all() {
        disconnect_if_untrusted(context, &settings, &connection);
    }
    Ok(())
}

/// The settings for a new identity of this node. This reads a file, so it must not run under the
/// lock of the settings: every connection would wait for the disk.
fn renew(name: &Name, known: &Settings, identity: &Identity) -> Result<Settings, ReloadError> {
    if identity.node().as_ref() != Some(name) {
        return Err(ReloadError::WrongName {
            ours: name.clone(),
            found: identity.subject().clone(),
        });
    }
    Ok(known.renewed(identity)?)
}

/// Returns false and does nothing if `known` is no longer in force.
fn install<S: Runtime>(context: &NodeContext<S>, known: &Settings, renewed: Settings) -> bool {
    let is_installed = context.access.replace_settings(known, renewed);
    if is_installed {
        *context.identity_error() = None;
    }
    is_installed
}

/// Reloads the identity when one of its files has changed. The current identity stays until the
/// files are valid.
pub(crate) async fn follow_files<S: Runtime>(context: Arc<NodeContext<S>>) {
    let node = context.name.node;
    let mut is_unreadable = false;
    while context.tasks.pause(FILES_INTERVAL).await {
        let known = context.access.settings();
        let Some(source) = known.source.clone() else {
            continue;
        };
        let (name, old) = (context.name.clone(), known.clone());
        let reload = move || {
            let home = &source.directory;
            let renewed = || {
                let identity = Identity::load(home).map_err(|it| it.to_string())?;
                renew(&name, &old, &identity).map_err(|it| it.to_string())
            };
            let load = || (renewed(), config::check(home, &name));
            let has_changed = source.has_changed();
            has_changed.map(|has_changed| has_changed.then(load))
        };
        let Ok(reloaded) = context.runtime.blocking(reload).await else {
            continue;
        };
        let was_unreadable = std::mem::replace(&mut is_unreadable, reloaded.is_err());
        let was_ever_read = context
            .has_read_identity
            .fetch_or(reloaded.is_ok(), Relaxed);
        let (loaded, checked) = match reloaded {
            Ok(Some(changed)) => changed,
            Err(error) if !was_unreadable => {
                tracing::warn!(
                    %node,
                    %error,
                    "cannot read the files of the identity"
                );
                *context.identity_error() = was_ever_read.then(|| error.to_string());
                continue;
            }
            Err(_) => continue,
            Ok(None) => {
                *context.identity_error() = None;
                continue;
            }
        };
        match loaded.map(|renewed| install(&context, &known, renewed)) {
            Ok(true) => {
                disconnect_untrusted(&context).await;
                tracing::info!(%node, "the files of the identity have changed: reloaded");
                // The error may be a misspelt restriction, or a key of the next version.
                if let Err(error) = checked {
                    tracing::warn!(
                        %node,
                        %error,
                        "error in the configuration outside [identity]"
                    );
                }
            }
            // The host has reloaded the identity meanwhile.
            Ok(false) => {}
            // The same contents may be accepted later, for example once the key's mode is fixed.
            Err(error) => {
                // An error about the dates of a certificate names the current time.
                let words = |text: &str| text.replace(|it: char| it.is_ascii_digit(), "");
                let last = context.identity_error().replace(error.clone());
                if last.is_none_or(|last| words(&last) != words(&error)) {
                    tracing::warn!(%node, %error, "changed identity rejected");
                }
            }
        }
    }
}

/// Whether the files of the identity are broken, or have changed since they were last loaded.
pub(crate) async fn are_files_in_doubt<S: Runtime>(context: &NodeContext<S>) -> bool {
    let Some(source) = context.access.settings().source.clone() else {
        return false;
    };
    let is_broken = context.identity_error().is_some();
    let was_ever_read = context.has_read_identity.load(Relaxed);
    let has_changed = move || source.has_changed().unwrap_or(was_ever_read);
    is_broken
        || matches!(
            context.runtime.blocking(has_changed).boxed().await,
            Ok(true)
        )
}

fn announce_own<S: Runtime>(context: &NodeContext<S>) {
    if let Some(left) = context.access.settings().expires_soon() {
        let validity = describe_expiry(left);
        tracing::warn!(node = %context.name.node, %validity, "renew this node's certificate");
        let event = ClusterEvent::CertificateEnds { left };
        context.event_bus.publish(context.runtime.now(), event);
    }
}
