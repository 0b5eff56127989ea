//! Certificates for a demonstration, made on the fly. A real cluster brings its own.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

/// Writes `n<id>/ca.pem`, `n<id>/node.pem` and `n<id>/node.key` for each node below `directory`.
///
/// # Errors
/// When a file cannot be written.
pub fn make(directory: &Path, cluster: &str, nodes: &[u64]) -> io::Result<()> {
    let authority = authority().map_err(io::Error::other)?;
    for node in nodes {
        let home = directory.join(format!("n{node}"));
        fs::create_dir_all(&home)?;
        let (certificate, key) = issue(&authority, cluster, *node).map_err(io::Error::other)?;
        fs::write(home.join("ca.pem"), authority.pem())?;
        fs::write(home.join("node.pem"), certificate)?;
        // A node refuses a key that others can read.
        let mut options = OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = options
            .write(true)
            .create_new(true)
            .open(home.join("node.key"))?;
        file.write_all(key.as_bytes())?;
    }
    Ok(())
}

fn authority() -> Result<CertifiedIssuer<'static, KeyPair>, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
        .distinguished_name
        .push(DnType::CommonName, "quorate demo authority");
    CertifiedIssuer::self_signed(params, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?)
}

fn issue(
    authority: &CertifiedIssuer<'static, KeyPair>,
    cluster: &str,
    node: u64,
) -> Result<(String, String), rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(vec![format!("n{node}.{cluster}.quorate")])?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let certificate = params.signed_by(&key, authority)?;
    Ok((certificate.pem(), key.serialize_pem()))
}
