//! Why a node refuses a peer: its connection, or something that it asks for.

use std::time::Duration;

use quorate_core::id::{BootstrapId, ClusterId, Generation, NodeId};
use quorate_core::node::access::Right;
use quorate_core::transport::CloseReason;
use quorate_core::wire::DecodeError;
use rustls::CertificateError;

use crate::holder::{Holder, NameProblem};
use crate::tls::NameRefused;

/// Why a peer was refused, or refused us.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerRefusal {
    /// It presented no certificate.
    #[error("it presented no certificate")]
    NoCertificate,
    /// None of our authorities signed its certificate.
    #[error("its certificate is not signed by an authority of ours")]
    UnknownAuthority,
    /// Its certificate is not valid at this time.
    #[error("its certificate is not valid now: {0}")]
    NotValidNow(String),
    /// Its certificate does not identify its holder.
    #[error("its certificate does not say who it is: {0}")]
    NoName(NameProblem),
    /// It belongs to another cluster.
    #[error("cluster id mismatch (ours \"{ours}\", theirs \"{theirs}\"). Reused address?")]
    WrongCluster {
        /// The cluster of this node.
        ours: ClusterId,
        /// The cluster of the peer.
        theirs: ClusterId,
    },
    /// It is not on the list of accepted holders.
    #[error("{holder} is not on the allow list (identity.allow_only)")]
    NotAllowed {
        /// The holder of the peer's certificate.
        holder: Holder,
    },
    /// It lacks the right for the operation that it tried.
    #[error(
        "{holder} does not have the right `{right}`, to {}{}",
        right.rule().allows,
        by(*withheld_by)
    )]
    Forbidden {
        /// The holder of the peer's certificate.
        holder: Holder,
        /// The right that the operation requires.
        right: Right,
        /// The configuration key, or the host, that withholds a right that the table grants.
        withheld_by: Option<&'static str>,
    },
    /// A member without a vote proposed a command that only voters may propose. Its connection
    /// stays open.
    #[error("{node} has no vote, and proposed a command that only voters may propose")]
    NeedsVoter {
        /// The member.
        node: NodeId,
    },
    /// Its certificate is revoked.
    #[error("the certificate of {holder} with serial number {serial} is revoked (identity.revoke)")]
    Revoked {
        /// The holder of the peer's certificate.
        holder: Holder,
        /// The certificate's serial number, in hex.
        serial: String,
    },
    /// Its node id differs from the id that was dialled, or from the id in its certificate.
    #[error("expected {expected}, found {found}. Reissue the certificate or fix the id")]
    WrongNode {
        /// The expected node id.
        expected: NodeId,
        /// The node id that the peer presented.
        found: NodeId,
    },
    /// It has our own id: this node reached itself, or two processes use one certificate.
    #[error("it is {node}, which is this node: a seed points here, or a certificate is used twice")]
    OurOwnId {
        /// The id of this node.
        node: NodeId,
    },
    /// The logs of the two nodes come from separate bootstraps under one cluster name.
    #[error("{}", CloseReason::WrongBootstrap { ours: *ours, theirs: *theirs })]
    WrongBootstrap {
        /// The bootstrap that began this node's log.
        ours: BootstrapId,
        /// The bootstrap that began the peer's log.
        theirs: BootstrapId,
    },
    /// The cluster was recovered, and one of the two nodes still has a log from before.
    #[error("{}", CloseReason::WrongGeneration { ours: *ours, theirs: *theirs })]
    WrongGeneration {
        /// The generation of this node's log.
        ours: Generation,
        /// The generation of the peer's log.
        theirs: Generation,
    },
    /// It refused our certificate, or our handshake.
    #[error("it refused us: {alert}")]
    RefusedUs {
        /// The TLS alert that the peer sent.
        alert: String,
    },
    /// It does not support TLS 1.3 as we use it.
    #[error("TLS: {0}")]
    Tls(String),
    /// The TLS handshake took too long.
    #[error("no TLS handshake within {0:?}")]
    NoHandshake(Duration),
    /// It did not send its hello in time.
    #[error("no hello in time")]
    NoHello,
    /// Too many connections are not authenticated yet.
    #[error("{0} connections are waiting to be authenticated already (transport.handshakes_max)")]
    TooMany(usize),
    /// Too many connections from its address are not authenticated yet.
    #[error(
        "{0} connections of its address are waiting to be authenticated already \
         (transport.handshakes_per_address_max)"
    )]
    TooManyHandshakesOfAddress(usize),
    /// Its address has too many connections.
    #[error(
        "{0} connections of its address are open already (transport.connections_per_address_max)"
    )]
    TooManyOfAddress(usize),
    /// It broke the protocol.
    #[error("{0}")]
    Protocol(CloseReason),
    /// It sent a message that does not decode.
    #[error("it sent a message that does not decode: {0}")]
    Undecodable(DecodeError),
}

impl PeerRefusal {
    /// The refusal for an operator or a client that acts as a member.
    pub(crate) fn not_joining(holder: Holder) -> PeerRefusal {
        PeerRefusal::Forbidden {
            holder,
            right: Right::Join,
            withheld_by: None,
        }
    }

    pub(crate) fn of_tls(error: &rustls::Error) -> PeerRefusal {
        // The text can quote any amount of an unknown peer's certificate.
        let other = || PeerRefusal::Tls(error.to_string().chars().take(300).collect());
        if let rustls::Error::InvalidCertificate(problem) = error {
            return PeerRefusal::of_certificate(problem).unwrap_or_else(other);
        }
        if let rustls::Error::AlertReceived(alert) = error {
            let alert = format!("{alert:?}");
            return PeerRefusal::RefusedUs { alert };
        }
        if *error == rustls::Error::NoCertificatesPresented {
            return PeerRefusal::NoCertificate;
        }
        other()
    }

    fn of_certificate(problem: &CertificateError) -> Option<PeerRefusal> {
        if let CertificateError::Other(refused) = problem {
            let refused = refused.0.downcast_ref::<NameRefused>()?;
            return Some(match refused.clone() {
                NameRefused::Unnamed(problem) => PeerRefusal::NoName(problem),
                NameRefused::Cluster { ours, theirs } => PeerRefusal::WrongCluster { ours, theirs },
                NameRefused::NotAllowed(holder) => PeerRefusal::NotAllowed { holder },
                NameRefused::Revoked { holder, serial } => PeerRefusal::Revoked { holder, serial },
            });
        }
        let is_foreign = matches!(
            problem,
            CertificateError::UnknownIssuer | CertificateError::BadSignature
        );
        let is_out_of_time = matches!(
            problem,
            CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. }
        );
        if is_foreign {
            Some(PeerRefusal::UnknownAuthority)
        } else {
            is_out_of_time.then(|| PeerRefusal::NotValidNow(problem.to_string()))
        }
    }

    pub(crate) fn of_close(reason: CloseReason) -> PeerRefusal {
        match reason {
            CloseReason::WrongCluster { ours, theirs } => {
                PeerRefusal::WrongCluster { ours, theirs }
            }
            CloseReason::WrongNode { expected, found } => {
                PeerRefusal::WrongNode { expected, found }
            }
            CloseReason::WrongBootstrap { ours, theirs } => {
                PeerRefusal::WrongBootstrap { ours, theirs }
            }
            CloseReason::WrongGeneration { ours, theirs } => {
                PeerRefusal::WrongGeneration { ours, theirs }
            }
            CloseReason::HelloTimeout => PeerRefusal::NoHello,
            reason @ (CloseReason::Goodbye
            | CloseReason::Idle
            | CloseReason::WrongVersion { .. }
            | CloseReason::Fault(_)) => PeerRefusal::Protocol(reason),
        }
    }
}

fn by(withheld_by: Option<&'static str>) -> String {
    let by = withheld_by.map(|key| format!(" (withheld by {key})"));
    by.unwrap_or_default()
}
