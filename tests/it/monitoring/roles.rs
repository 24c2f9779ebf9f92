//! The detectors and the manager report what they see and do.

use quorate_harness::{Signal, until};

use crate::support::watched::{Role, Watched};

/// Waits until `role` reports each series with at least this value.
async fn until_reports(watched: &Watched, role: &Role, wanted: &[(&str, f64)]) {
    let url = format!("{}/metrics", role.url());
    for (series, least) in wanted {
        until(&format!("{series} is at least {least}"), async || {
            let metrics = watched.http.ok(&url).await?;
            let value =
                metrics.lines().find_map(|line| line.strip_prefix(series)?.trim().parse::<f64>().ok());
            value.filter(|value| value >= least).ok_or(metrics)
        })
        .await;
    }
}

#[tokio::test]
async fn a_promotion_a_relaunch_and_a_hold_show_in_the_metrics() {
    let watched = Watched::start_managed(3).await;
    watched.until_voters(&["S1", "S2", "S3"]).await;
    let promoted = r#"quorate_rm_changes_total{change="promote",outcome="done"}"#;
    let seeing = [("quorate_rm_acting", 1.0), ("quorate_rm_sees_view", 1.0), ("quorate_rm_settled", 1.0)];
    until_reports(&watched, &watched.rm, &[(promoted, 1.0)]).await;
    until_reports(&watched, &watched.rm, &seeing).await;

    watched.signal(2, Signal::KILL);
    until_reports(&watched, &watched.rm, &[("quorate_rm_launches_total", 1.0)]).await;
    let relaunched = [
        (r#"quorate_lfd_exits_total{server="S3"}"#, 1.0),
        (r#"quorate_lfd_launches_total{server="S3"}"#, 2.0),
        (r#"quorate_lfd_server_state{server="S3",state="alive"}"#, 1.0),
        ("quorate_lfd_round_trip_seconds_count", 1.0),
        ("quorate_lfd_watched", 1.0),
    ];
    until_reports(&watched, &watched.lfds[2], &relaunched).await;

    watched.kill_and_hold(2).await;
    watched.lfds[1].kill9();
    let viewed = [
        (r#"quorate_gfd_server_state{server="S3",state="dead"}"#, 1.0),
        (r#"quorate_gfd_server_held{server="S3"}"#, 1.0),
        (r#"quorate_gfd_state_changes_total{server="S3",state="dead"}"#, 1.0),
        (r#"quorate_gfd_lfd_silent{server="S2"}"#, 1.0),
        (r#"quorate_gfd_server_state{server="S2",state="alive"}"#, 1.0),
        ("quorate_gfd_managers", 1.0),
    ];
    until_reports(&watched, &watched.gfd, &viewed).await;
    let metrics = watched.http.ok(&format!("{}/metrics", watched.gfd.url())).await.expect("its metrics");
    for series in [r#"server_state{server="S3",state="alive"}"#, r#"server_held{server="S1"}"#] {
        assert!(metrics.contains(&format!("quorate_gfd_{series} 0\n")), "{metrics}");
    }
}
