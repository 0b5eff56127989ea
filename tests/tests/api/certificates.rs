//! Certificates on a running node: reloading, refusing invalid ones, and withdrawing trust.

use std::assert_matches;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    ClusterEvent, ClusterNetworkManager, Error, Identity, NodeId, PeerRefusal, ReloadError,
};
use quorate_tests::cluster::{CLUSTER, TestCluster, event, with_timeout};
use quorate_tests::pki::{Authority, Certificates};
use quorate_tests::untrusted_client::UntrustedClient;
use rustls::CipherSuite;

/// Two nodes with certificates of the same authority, connected.
struct TwoNodes<S: Runtime> {
    a: ClusterNetworkManager<S>,
    b: ClusterNetworkManager<S>,
    address: SocketAddr,
    test_cluster: TestCluster,
    _directory: tempfile::TempDir,
}

impl<S: Runtime> TwoNodes<S> {
    async fn new() -> TwoNodes<S> {
        let directory = tempfile::tempdir().expect("a directory");
        let test_cluster = TestCluster::new(directory.path());
        let (a, b) = (
            test_cluster.started(1, 1).await,
            test_cluster.started(2, 1).await,
        );
        let address = b.local_addr().expect("it listens");
        let two = TwoNodes {
            a,
            b,
            address,
            test_cluster,
            _directory: directory,
        };
        two.send("hello").await.expect("they trust each other");
        two
    }

    async fn send(&self, text: &str) -> Result<(), Error> {
        let sent = self.a.send_message(NodeId(2), self.address, text);
        with_timeout(&S::default(), "send", sent).await
    }

    async fn end(self) {
        self.a.shutdown().await;
        self.b.shutdown().await;
    }
}

/// An identity with the certificate and key of `certificates` that trusts all `authorities`.
fn trusting(certificates: &Certificates, authorities: &[&Certificates]) -> Identity {
    let ca: String = authorities
        .iter()
        .map(|certificates| certificates.ca.as_str())
        .collect();
    let certificates = Certificates {
        ca,
        ..certificates.clone()
    };
    certificates.identity()
}

async fn refused<S: Runtime>(
    manager: &ClusterNetworkManager<S>,
    cause: impl FnOnce(),
) -> PeerRefusal {
    let mut events = manager.subscribe_to_events();
    cause();
    let reason = |event| {
        if let ClusterEvent::PeerRefused { reason, .. } = event {
            return Some(reason);
        }
        None
    };
    event::<S, _>(&mut events, "a refusal", reason).await
}

async fn authorities_are_replaced_without_downtime<S: Runtime>() {
    let two = TwoNodes::<S>::new().await;
    let (old, new) = (
        &two.test_cluster.authority,
        Authority::new("the next authority"),
    );
    let old_certs = [old.certificates(1, CLUSTER), old.certificates(2, CLUSTER)];
    let new_certs = [new.certificates(1, CLUSTER), new.certificates(2, CLUSTER)];
    let nodes = [&two.a, &two.b];
    let reload = |certificates: &[Certificates; 2], authorities: &[&Certificates]| {
        for (node, certificates) in nodes.iter().zip(certificates) {
            let identity = trusting(certificates, authorities);
            node.reload_identity(&identity).expect("in order");
        }
    };
    let (one, other) = (&old_certs[0], &new_certs[0]);
    reload(&old_certs, &[one, other]);
    two.send("both are trusted").await.expect("still connected");
    reload(&new_certs, &[one, other]);
    two.send("new certificates").await.expect("still connected");
    // The connection uses the old certificates. It closes when their authority is no longer
    // trusted, and the next connection uses the new ones.
    let reason = refused(&two.a, || reload(&new_certs, &[other])).await;
    assert_eq!(reason, PeerRefusal::UnknownAuthority);
    two.send("the old authority is gone")
        .await
        .expect("connected again");
    assert_eq!(two.a.get_all_metrics().dropped, 0);
    two.end().await;
}

async fn untrusted_peer_is_disconnected<S: Runtime>() {
    let two = TwoNodes::<S>::new().await;
    let certificates = two.test_cluster.authority.certificates(2, CLUSTER);
    let restricted = certificates.identity().allow_only([NodeId(2), NodeId(3)]);
    let reason = refused(&two.b, || {
        two.b.reload_identity(&restricted).expect("in order")
    })
    .await;
    assert_eq!(
        reason,
        PeerRefusal::NotAllowed {
            holder: NodeId(1).into()
        }
    );
    two.b
        .reload_identity(&certificates.identity())
        .expect("in order");
    two.send("welcome back").await.expect("let in again");
    two.end().await;
}

async fn peer_that_is_forbidden_during_its_handshake_is_refused<S: Runtime>() {
    let two = TwoNodes::<S>::new().await;
    let authority = &two.test_cluster.authority;
    let third = authority.certificates(3, CLUSTER);
    let restricted = authority.certificates(2, CLUSTER).identity();
    let restricted = restricted.allow_only([NodeId(1), NodeId(2)]);
    let mut connected = None;
    let reason = refused(&two.b, || {
        let forbid = || two.b.reload_identity(&restricted).expect("in order");
        connected = UntrustedClient::connect_while(two.address, Some(&third), forbid).ok();
    });
    assert_eq!(
        reason.await,
        PeerRefusal::NotAllowed {
            holder: NodeId(3).into()
        }
    );
    two.end().await;
}

async fn invalid_identity_changes_nothing<S: Runtime>() {
    let two = TwoNodes::<S>::new().await;
    let of_another_node = two
        .test_cluster
        .authority
        .certificates(3, CLUSTER)
        .identity();
    let wrong = two.a.reload_identity(&of_another_node);
    assert_matches!(wrong, Err(ReloadError::WrongName { .. }));
    // A mismatched key or a truncated certificate fails before any reload.
    let (mine, yours) = (
        two.test_cluster.authority.certificates(1, CLUSTER),
        two.test_cluster.authority.certificates(1, CLUSTER),
    );
    let parts = (mine.ca.as_bytes(), mine.certificate.as_bytes());
    assert!(Identity::from_pem(parts.0, parts.1, yours.key.as_bytes()).is_err());
    assert!(Identity::from_pem(parts.0, &parts.1[..50], mine.key.as_bytes()).is_err());
    two.send("as before").await.expect("still connected");
    assert!(two.a.get_all_metrics().certificate_left_seconds > 3600);
    two.end().await;
}

async fn crypto_provider_limits_the_cipher_suites<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let limited = async |node, suite| {
        #[allow(deprecated)] // It has no post-quantum key exchange.
        let mut provider = rustls::crypto::ring::default_provider();
        provider.cipher_suites.retain(|it| it.suite() == suite);
        let builder = test_cluster.node::<S>(node, 1).crypto(Arc::new(provider));
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        manager
    };
    let server = limited(1, CipherSuite::TLS13_CHACHA20_POLY1305_SHA256).await;
    let same = limited(2, CipherSuite::TLS13_CHACHA20_POLY1305_SHA256).await;
    let disjoint = limited(3, CipherSuite::TLS13_AES_128_GCM_SHA256).await;
    let address = server.local_addr().expect("it listens");
    let send = async |from: &ClusterNetworkManager<S>| {
        let sent = from.send_message(NodeId(1), address, "hello");
        with_timeout(&S::default(), "send", sent).await
    };
    send(&same).await.expect("they share a suite");
    let mut events = server.subscribe_to_events();
    send(&disjoint).await.expect_err("they share no suite");
    event::<S, _>(&mut events, "a refusal for the suites", |event| {
        let ClusterEvent::PeerRefused { reason, .. } = event else {
            return None;
        };
        matches!(reason, PeerRefusal::Tls(why) if why.contains("CipherSuites")).then_some(())
    })
    .await;
    for manager in [server, same, disjoint] {
        manager.shutdown().await;
    }
}

on_both_runtimes!(
    crypto_provider_limits_the_cipher_suites,
    authorities_are_replaced_without_downtime,
    untrusted_peer_is_disconnected,
    peer_that_is_forbidden_during_its_handshake_is_refused,
    invalid_identity_changes_nothing,
);

/// A named pipe stands for a home directory whose disk hangs.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn reload_that_waits_for_the_disk_does_not_block_the_node() {
    let two = TwoNodes::<quorate_tokio::TokioRuntime>::new().await;
    let file = two.test_cluster.home(1).join("quorate.toml");
    let made = std::process::Command::new("mkfifo").arg(&file).status();
    assert!(made.expect("it runs").success());
    let identity = two.test_cluster.authority.certificates(1, CLUSTER);
    std::thread::scope(|scope| {
        let reload = scope.spawn(|| two.a.reload_identity(&identity.identity()));
        // This returns once the reload has opened the other end.
        let pipe = std::fs::File::create(&file).expect("a pipe");
        let (sender, metrics) = std::sync::mpsc::channel();
        let node = &two.a;
        scope.spawn(move || sender.send(node.get_all_metrics().certificate_left_seconds));
        let answered = metrics.recv_timeout(quorate_tests::cluster::TIMEOUT);
        drop(pipe);
        answered.expect("the settings are not locked");
        reload.join().expect("no panic").expect("it is valid");
    });
    two.end().await;
}

#[tokio::test]
async fn certificate_is_a_problem_in_its_last_quarter_and_for_at_most_30_days() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster
        .started::<quorate_tokio::TokioRuntime>(1, 1)
        .await;
    let name = format!("n1.{CLUSTER}.quorate");
    for (hours, is_due) in [
        ([16, 8], false),
        ([19, 5], true),
        ([8000, 730], false),
        ([8000, 710], true),
    ] {
        let [age, left] = hours.map(|hours| std::time::Duration::from_secs(hours * 3600));
        let identity = test_cluster.authority.aged(&name, age, left).identity();
        node.reload_identity(&identity).expect("it is valid");
        let problems = node.health_check().await.problems;
        let is_named = problems.iter().any(|it| it.contains("certificate"));
        assert_eq!(is_named, is_due, "{hours:?}: {problems:?}");
    }
}
