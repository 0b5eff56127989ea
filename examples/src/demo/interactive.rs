//! The interactive demo: reads keys followed by Return, and prints a status line every second.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, BufReader};

use crate::client::Client;
use crate::scenario::Scenario;

const SECOND: Duration = Duration::from_secs(1);

/// Plays until `q` or the end of the input.
///
/// # Errors
/// When a process cannot be killed, started or signalled.
pub(crate) async fn play(scenario: &mut Scenario<'_>, client: &Client) -> io::Result<()> {
    println!(
        "k kill the leader · p pause or resume it · r restart the killed · q quit (and return)"
    );
    client.ready(Duration::from_secs(60)).await?;
    client.start();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let (mut killed, mut paused) = (Vec::new(), None);
    loop {
        // Reading the reports for a second also sets the interval of the status line.
        let line = tokio::time::timeout(Duration::from_millis(1), lines.next_line()).await;
        match line
            .as_ref()
            .map(|line| line.as_ref().map(|line| line.as_deref().map(str::trim)))
        {
            Ok(Ok(None) | Err(_)) | Ok(Ok(Some("q"))) => break,
            Ok(Ok(Some("k"))) => {
                if let Some((leader, _)) = scenario.leader() {
                    scenario.kill(leader).await?;
                    killed.push(leader);
                    println!("killed n{leader}");
                }
            }
            Ok(Ok(Some("p"))) => paused = pause(scenario, paused)?,
            Ok(Ok(Some("r"))) => {
                if let Some(node) = killed.pop() {
                    scenario.cluster().restart(node)?;
                    println!("restarted n{node}");
                }
            }
            Ok(Ok(Some(_))) => println!("k, p, r or q"),
            Err(_) => {}
        }
        scenario.listen_for(SECOND).await?;
        let progress = client.progress();
        let leader = scenario
            .leader()
            .map_or("nobody leads".into(), |(node, term)| {
                format!("n{node} leads term {term}")
            });
        let page = scenario.page().unwrap_or_default();
        println!(
            "{leader} · {} commands acknowledged · longest gap {} ms · {page}",
            progress.acknowledged,
            progress.longest_gap.as_millis()
        );
    }
    if let Some(node) = paused {
        scenario.cluster().resume(node)?;
    }
    for node in killed {
        scenario.cluster().restart(node)?;
    }
    let audit = client.finish().await?;
    println!(
        "{} acknowledged, {} lost, {} doubled",
        audit.acknowledged, audit.lost, audit.doubled
    );
    Ok(())
}

fn pause(scenario: &mut Scenario<'_>, paused: Option<u64>) -> io::Result<Option<u64>> {
    if let Some(node) = paused {
        scenario.cluster().resume(node)?;
        println!("resumed n{node}");
        return Ok(None);
    }
    let Some((leader, _)) = scenario.leader() else {
        return Ok(None);
    };
    scenario.cluster().pause(leader)?;
    println!("paused n{leader}");
    Ok(Some(leader))
}
