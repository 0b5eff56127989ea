//! The holder of a certificate. The subject alternative names contain exactly one DNS name of the
//! form `<holder>.<cluster>.quorate`, where the holder is a node (`n1`), an operator
//! (`operator-anna`) or a client (`client-billing`).

use std::fmt;
use std::str::FromStr;

use quorate_core::error::NameError;
use quorate_core::id::{ClusterId, HolderName, NodeId};
use quorate_core::node::access::Kind;
use rustls_pki_types::CertificateDer;

/// The node, operator or client that a certificate was issued to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Holder {
    /// A node, such as `n1`.
    Node(NodeId),
    /// An operator, such as `operator-anna`.
    Operator(HolderName),
    /// A client, such as `client-billing`.
    Client(HolderName),
}

impl Holder {
    /// Returns whether this is a node, an operator or a client.
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Holder::Node(_) => Kind::Node,
            Holder::Operator(_) => Kind::Operator,
            Holder::Client(_) => Kind::Client,
        }
    }
}

impl From<NodeId> for Holder {
    fn from(node: NodeId) -> Holder {
        Holder::Node(node)
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::Node(node) => write!(f, "{node}"),
            Holder::Operator(name) => write!(f, "operator-{name}"),
            Holder::Client(name) => write!(f, "client-{name}"),
        }
    }
}

/// The text is not a valid name of a certificate's holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write a node like n4, an operator like operator-anna, a client like client-billing")]
pub struct HolderError;

impl FromStr for Holder {
    type Err = HolderError;

    /// Each holder has one spelling: no sign, no leading zero, no capitals.
    fn from_str(text: &str) -> Result<Holder, HolderError> {
        let name = |name| HolderName::new(name).map_err(|_| HolderError);
        if let Some(operator) = text.strip_prefix("operator-") {
            return name(operator).map(Holder::Operator);
        }
        if let Some(client) = text.strip_prefix("client-") {
            return name(client).map(Holder::Client);
        }
        let number = text.strip_prefix('n').and_then(|it| it.parse().ok());
        let node = number.map(NodeId).filter(|node| node.0 > 0);
        let node = node.filter(|node| node.to_string() == text);
        node.map(Holder::Node).ok_or(HolderError)
    }
}

/// The holder and the cluster that a certificate names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subject {
    /// The node, operator or client that holds the certificate.
    pub holder: Holder,
    /// The cluster that it belongs to.
    pub cluster: ClusterId,
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.quorate", self.holder, self.cluster)
    }
}

/// The name of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    /// The node's id.
    pub node: NodeId,
    /// The id of the node's cluster.
    pub cluster: ClusterId,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.quorate", self.node, self.cluster)
    }
}

/// Why a certificate does not identify its holder.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameProblem {
    /// The certificate cannot be parsed.
    #[error("the certificate does not parse: {0}")]
    Malformed(String),
    /// No subject alternative name ends in `.quorate`.
    #[error(
        "no DNS name `<holder>.<cluster>.quorate` among its subject alternative names {found:?}"
    )]
    Missing {
        /// The DNS names in the certificate.
        found: Vec<String>,
    },
    /// Several names end in `.quorate`.
    #[error("several names end in `.quorate`, so it is ambiguous who it is for: {found:?}")]
    Ambiguous {
        /// The names that end in `.quorate`.
        found: Vec<String>,
    },
    /// The name is not of the form `<holder>.<cluster>.quorate`.
    #[error(
        "`{found}` is not of the form `<holder>.<cluster>.quorate`, with a holder like n1, \
         operator-anna or client-billing"
    )]
    Form {
        /// The DNS name in the certificate.
        found: String,
    },
    /// The cluster part is not a cluster id.
    #[error("`{found}`: {error}")]
    Cluster {
        /// The DNS name in the certificate.
        found: String,
        /// What is wrong with it.
        error: NameError,
    },
}

/// Returns the subject that a certificate's subject alternative names identify.
///
/// # Errors
/// [`NameProblem`] when they do not name exactly one holder.
pub(crate) fn subject_of(certificate: &CertificateDer<'_>) -> Result<Subject, NameProblem> {
    let found = dns_names(certificate)?;
    let is_ours = |name: &&String| name.to_ascii_lowercase().ends_with(".quorate");
    let ours: Vec<&String> = found.iter().filter(is_ours).collect();
    match ours.as_slice() {
        [] => Err(NameProblem::Missing { found }),
        [name] => parse_subject(name),
        _ => Err(NameProblem::Ambiguous {
            found: ours.into_iter().cloned().collect(),
        }),
    }
}

/// The DNS names among a certificate's subject alternative names.
pub(crate) fn dns_names(certificate: &CertificateDer<'_>) -> Result<Vec<String>, NameProblem> {
    let parsed = webpki::EndEntityCert::try_from(certificate)
        .map_err(|error| NameProblem::Malformed(error.to_string()))?;
    Ok(parsed.valid_dns_names().map(str::to_owned).collect())
}

fn parse_subject(text: &str) -> Result<Subject, NameProblem> {
    let form = || NameProblem::Form {
        found: text.to_owned(),
    };
    let rest = text.strip_suffix(".quorate").ok_or_else(form)?;
    let (holder, cluster) = rest.split_once('.').ok_or_else(form)?;
    let holder = holder.parse().map_err(|_| form())?;
    let cluster = ClusterId::new(cluster).map_err(|error| NameProblem::Cluster {
        found: text.to_owned(),
        error,
    })?;
    Ok(Subject { holder, cluster })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subject_has_one_kind_and_one_spelling() {
        let name = |name| HolderName::new(name).expect("well formed");
        for (text, holder) in [
            ("n12.prod-a.quorate", Holder::Node(NodeId(12))),
            (
                "operator-anna.prod-a.quorate",
                Holder::Operator(name("anna")),
            ),
            ("client-n1.prod-a.quorate", Holder::Client(name("n1"))),
        ] {
            let subject = parse_subject(text).expect("well formed");
            assert_eq!(subject.cluster.as_str(), "prod-a");
            assert_eq!(
                (&subject.holder, subject.to_string()),
                (&holder, text.into())
            );
        }
        let long = format!("client-{}.prod.quorate", "x".repeat(49));
        for wrong in [
            "n1.prod",
            "1.prod.quorate",
            "n.prod.quorate",
            "n0.prod.quorate",
            "n01.prod.quorate",
            "n+1.prod.quorate",
            "n1.quorate",
            "n1.a.b.quorate",
            "n1.Prod.quorate",
            "n99999999999999999999.p.quorate",
            "*.prod.quorate",
            "ca.prod.quorate",
            "operator.prod.quorate",
            "operator-.prod.quorate",
            "operator-Anna.prod.quorate",
            "Operator-anna.prod.quorate",
            "client--a.prod.quorate",
            "client-a_b.prod.quorate",
            &long,
        ] {
            assert!(parse_subject(wrong).is_err(), "{wrong}");
        }
    }
}
