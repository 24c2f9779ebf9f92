//! The log, the doctor and the metric of a server whose `--http-cert` expires.

use quorate_harness::http::{Http, Keys};
use quorate_harness::{Cluster, Setup, cli, ok, step};

use crate::common::{bare, until_metric};
use crate::doctor::{DAY, findings, finds, restart_with};

const FLAGS: &str = "--http-cert cert.pem --http-key key.pem";
/// Writes a certificate that is valid for $0 days, and prints its end in seconds since 1970.
const ISSUE: &str = r#"
openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -days "$0" -subj /CN=operator \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
date +%s --date "$(openssl x509 -in cert.pem -noout -enddate | cut -d= -f2)""#;

pub(crate) async fn run() {
    step!("A certificate that expires soon");
    let mut cluster = Cluster::with(Setup { secured: true, ..bare(1) }).await;
    let metric = issue(&mut cluster, "1");
    restart_with(&mut cluster, "S1", "", FLAGS);
    cluster.until_logged("S1", "HTTP certificate expires soon").await;
    finds(&cluster, &["S1: it expires in"]).await;
    until_metric(&cluster, "S1", &metric).await;

    step!("A certificate that has expired");
    restart_with(&mut cluster, "S1", &format!("AHEAD_SECS={}", 2 * DAY), FLAGS);
    cluster.until_logged("S1", "HTTP certificate has expired").await;
    finds(&cluster, &["S1: it expired"]).await;

    step!("A new certificate");
    let metric = issue(&mut cluster, "90");
    until_metric(&cluster, "S1", &metric).await;
    assert!(!findings(&cluster).await.iter().any(|code| code == "http_certificate"));
    ok!("the finding is gone");
}

/// Issues a certificate, and trusts it. Returns the metric that its server must show.
fn issue(cluster: &mut Cluster, days: &str) -> String {
    let end: u64 = cli::blocking(cli::command("sh").args(["-ec", ISSUE, days])).expect(0).parse();
    let ca = std::fs::read_to_string("cert.pem").expect("the certificate");
    cluster.http = Http::with_keys(&Keys { ca, ..cluster.keys.clone().expect("a secured cluster") });
    format!("quorate_http_certificate_expiry_timestamp_seconds {end}")
}
