//! Certificates for both clusters.

use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

/// Writes `ca.pem`, `node.pem` and `node.key` into each directory, for the given names.
pub fn write(all: &[(&Path, Vec<String>)]) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
    let authority = CertifiedIssuer::self_signed(params, key).expect("an authority");
    for (home, names) in all {
        std::fs::create_dir_all(home).expect("a directory");
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::new(names.clone()).expect("names");
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let certificate = params.signed_by(&key, &authority).expect("signed");
        let write = |name, text| std::fs::write(home.join(name), text).expect("written");
        write("ca.pem", authority.pem());
        write("node.pem", certificate.pem());
        write("node.key", key.serialize_pem());
        // A node refuses a key that others can read.
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        std::fs::set_permissions(home.join("node.key"), mode).expect("it is ours");
    }
}
