//! Tests certificates over the years: renewal, added nodes and clients, CA rotation, and expiry warnings.

use metrics_exporter_prometheus::PrometheusBuilder;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use time::OffsetDateTime;

use super::*;
use crate::config::PeerTls;

fn on_day(folder: &TempDir, number: i64) -> Folder {
    Folder::new(folder.path(), PEER_NAME).at(day(number))
}

/// Returns the settings of a node with the certificate `name` from one folder and the CAs from another.
fn settings(folder: &TempDir, name: &str, trusted: &TempDir) -> PeerTls {
    let Files { certificate, key, .. } = files(folder.path(), name);
    let ca = Some(trusted.path().join("ca.pem"));
    PeerTls { certificate: Some(certificate), key: Some(key), ca, ..PeerTls::default() }
}

fn section(folder: &TempDir, name: &str, trusted: &TempDir) -> Section {
    Section::for_peers(&settings(folder, name, trusted)).expect("usable").expect("configured")
}

fn copy(from: &TempDir, to: &TempDir, names: &[&str]) {
    for name in names {
        fs_err::copy(from.path().join(name), to.path().join(name)).expect("copied");
    }
}

fn snapshot(folder: &TempDir) -> TempDir {
    let kept = tempfile::tempdir().expect("a folder");
    copy(folder, &kept, &["ca.pem", "node-1.pem", "node-1.key"]);
    kept
}

/// Writes a CA that expires on day `end`, and a certificate `node-1` that lasts 825 days and has no authority key
/// identifier.
fn short_ca(name: &str, end: i64, usages: Vec<ExtendedKeyUsagePurpose>) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let write = |name: &str, text: String| fs_err::write(folder.path().join(name), text).expect("written");
    let at = |number| OffsetDateTime::from_unix_timestamp(day(number)).expect("a time");
    let (mut ca, key) = (CertificateParams::default(), KeyPair::generate().expect("a key"));
    ca.distinguished_name.push(DnType::CommonName, name);
    (ca.is_ca, ca.not_after) = (IsCa::Ca(BasicConstraints::Constrained(0)), at(end));
    write("ca.pem", ca.self_signed(&key).expect("signed").pem());
    write("ca.key", key.serialize_pem());
    let (mut node, node_key) =
        (CertificateParams::new([PEER_NAME.into()]).expect("a name"), KeyPair::generate().expect("a key"));
    (node.extended_key_usages, node.not_after) = (usages, at(825));
    write("node-1.pem", node.signed_by(&node_key, &Issuer::new(ca, key)).expect("signed").pem());
    write("node-1.key", node_key.serialize_pem());
    folder
}

#[test]
fn each_renewal_gives_full_validity_for_twenty_years() {
    let folder = ca();
    assert!(on_day(&folder, 0).trusted_cas().expect("readable")[0].1 > day(3650));
    for number in (812..7300).step_by(812) {
        let before = section(&folder, "node-1", &folder);
        assert!(before.check(day(number)).is_ok() && before.check(day(number + 14)).is_err(), "day {number}");
        assert!(before.warnings(day(number))[0].contains("the certificate expires soon"), "day {number}");
        on_day(&folder, number).renew(&[]).expect("renewed");
        let after = section(&folder, "node-1", &folder);
        assert_eq!(after.warnings(day(number)), [""; 0]);
        after.check(day(number + 824)).expect("the CA lasts as long");
    }
}

#[test]
fn renewing_can_add_a_host_to_the_nodes_but_not_to_the_clients() {
    let folder = ca();
    on_day(&folder, 0).renew(&["10.0.0.2".into(), "localhost".into()]).expect("renewed");
    for issued in on_day(&folder, 0).issued().expect("readable") {
        let count = |host: &str| issued.hosts.iter().filter(|known| *known == host).count();
        let expected = usize::from(issued.name.starts_with("node-"));
        assert_eq!([count("10.0.0.2"), count("localhost")], [expected; 2], "{}", issued.name);
    }
}

#[test]
fn a_ca_of_825_days_is_extended_and_its_old_copies_still_verify() {
    let folder = short_ca("Everstep authority", 825, Vec::new());
    let old = snapshot(&folder);
    assert!(on_day(&folder, 812).renew(&[]).expect("renewed"));
    section(&folder, "node-1", &folder).check(day(1600)).expect("valid after the old end");
    section(&old, "node-1", &folder).check(day(813)).expect("the old certificate with the new copy");
    let with_old_copy = section(&folder, "node-1", &old);
    with_old_copy.check(day(813)).expect("the new certificate with the old copy");
    assert!(with_old_copy.warnings(day(813))[0].contains("a CA expires soon"));
    assert!(with_old_copy.check(day(826)).expect_err("too late").to_string().contains("its CA expired"));
}

#[test]
fn no_certificate_outlives_a_foreign_ca() {
    let folder = short_ca("Our company", 100, Vec::new());
    assert!(!on_day(&folder, 0).renew(&[]).expect("renewed"));
    assert!(on_day(&folder, 0).issued().expect("readable")[0].expires <= day(100));
    assert!(on_day(&folder, 101).renew(&[]).expect_err("too late").to_string().contains("the CA expired"));
    assert!(on_day(&folder, 0).rotate().expect_err("its key would be lost").to_string().contains("move the key away"));
}

#[test]
fn metrics_report_certificate_and_ca_expiry() {
    let folder = short_ca("Our company", 100, Vec::new());
    let (section, recorder) = (section(&folder, "node-1", &folder), PrometheusBuilder::new().build_recorder());
    metrics::with_local_recorder(&recorder, || crate::tls::reload::record_expiry(&section));
    let page = recorder.handle().render();
    for (what, number) in [("certificate", 825), ("authority", 100)] {
        let series = format!("everstep_tls_{what}_expiry{{section=\"peer_tls\"}} ");
        let value = page.lines().find_map(|line| line.strip_prefix(&series)?.parse::<i64>().ok());
        assert!(value.is_some_and(|value| (value - day(number)).abs() < 600), "{page}");
    }
}

#[test]
fn added_nodes_and_clients_are_renewed_with_the_others() {
    let folder = tempfile::tempdir().expect("a folder");
    let today = on_day(&folder, 0);
    today.create(1, &["orders.example.com".into()]).expect("created");
    today.add_node(4, &["10.1.2.3".into()]).expect("added");
    today.add_client("payments").expect("added");
    for taken in ["payments", "ca", "node-9", "../x", ""] {
        assert!(today.add_client(taken).is_err(), "{taken}");
    }
    assert!(today.add_node(4, &[]).is_err() && today.add_node(5, &["https://a".into()]).is_err());
    fs_err::remove_file(folder.path().join("payments.key")).expect("moved to its machine");
    on_day(&folder, 500).renew(&[]).expect("renewed");
    let issued = today.issued().expect("readable");
    assert_eq!(
        issued.iter().map(|one| one.name.as_str()).collect::<Vec<_>>(),
        ["client", "node-1", "node-4", "payments"]
    );
    assert!(issued.iter().all(|one| one.expires > day(1300)));
    assert_eq!(issued[2].hosts, ["10.1.2.3", "127.0.0.1", "::1", PEER_NAME, "localhost", "orders.example.com"]);
    section(&folder, "node-4", &folder).check(day(600)).expect("a node");
}

#[test]
fn a_node_follows_a_rotation_and_waits_for_files_that_come_in_the_wrong_order() {
    let folder = ca();
    let (old, machine) = (snapshot(&folder), snapshot(&folder));
    let mut node = section(&machine, "node-1", &machine);
    assert!(on_day(&folder, 0).finish_rotation().is_err(), "none has begun");
    on_day(&folder, 0).rotate().expect("rotated");
    section(&old, "node-1", &folder).check(day(0)).expect("old certificates are still trusted");
    copy(&folder, &machine, &["node-1.pem", "node-1.key"]);
    assert!(node.reload(day(0)).expect_err("too early").to_string().contains("is not from a CA in peer_tls.ca"));
    copy(&folder, &machine, &["ca.pem"]);
    assert!(node.reload(day(0)).expect("now they fit") && !node.reload(day(0)).expect("unchanged"));
    on_day(&folder, 0).finish_rotation().expect("finished");
    section(&machine, "node-1", &folder).check(day(0)).expect("the new certificate");
    assert!(section(&old, "node-1", &folder).check(day(0)).is_err());
}

#[test]
fn a_certificate_that_no_node_accepts_is_refused_at_the_start() {
    let refusal = |folder: &TempDir, name| {
        Section::for_peers(&settings(folder, name, folder)).err().expect("refused").to_string()
    };
    assert!(refusal(&ca(), "client").ends_with("lacks the DNS name everstep-node (peer_tls.name)"));
    let servers_only = short_ca("Our company", 100, vec![ExtendedKeyUsagePurpose::ServerAuth]);
    assert!(refusal(&servers_only, "node-1").contains("must allow both server and client authentication"));
}
