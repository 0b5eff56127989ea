//! `quorate recording`: lists a node's recordings, and downloads them for replay.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use quorate_tokio::Client;
use serde_json::{Value, json};

use crate::certs;
use crate::cluster::Target;
use crate::output::{Report, Result};

#[derive(Subcommand)]
pub(crate) enum Recording {
    /// List the recordings of a node, the oldest first.
    List(Target),
    /// Copy a recording from a node to this machine.
    Fetch {
        #[command(flatten)]
        target: Target,
        /// The recording, as `list` names it. Default: the newest.
        name: Option<String>,
        /// The directory to put it into.
        #[arg(long, value_name = "DIRECTORY", default_value = "recordings")]
        out: PathBuf,
    },
}

/// Returns the name and length of each recording.
async fn list(client: &Client) -> Result<Vec<Value>> {
    let lines = String::from_utf8(client.page("/recordings").await?.to_vec())?;
    let entry = |line: &str| {
        let (name, bytes) = line.split_once(' ')?;
        Some(json!({ "name": name, "bytes": bytes.parse::<u64>().ok()? }))
    };
    Ok(lines.lines().filter_map(entry).collect())
}

pub(crate) async fn run(options: &Recording) -> Result<Report> {
    let (target, name, out) = match options {
        Recording::List(target) => {
            let all = list(&target.connect().await?).await?;
            return Ok(Report::table(&["name", "bytes"], all));
        }
        Recording::Fetch { target, name, out } => (target, name, out),
    };
    let client = target.connect().await?;
    let is_meant = |it: &Value| name.as_ref().is_none_or(|name| it["name"] == **name);
    let listed = list(&client)
        .await?
        .into_iter()
        .rfind(is_meant)
        .unwrap_or_default();
    let newest = listed["name"].as_str().map(str::to_owned);
    let name = name
        .clone()
        .or(newest)
        .ok_or("the node has no recordings")?;
    if Path::new(&name).file_name() != Some(name.as_ref()) {
        return Err(format!("{name:?} is not the name of a recording").into());
    }
    // The first piece proves that the node has it.
    let mut piece = client.page(&format!("/recordings/{name}/0")).await?;
    fs::create_dir_all(out)?;
    let (path, part) = (out.join(&name), out.join(format!("{name}.part")));
    if path.exists() {
        return Err(format!(
            "{} exists already; delete it to fetch the recording again",
            path.display()
        )
        .into());
    }
    let _left_by_a_failure = fs::remove_file(&part);
    // It has the cluster's data in the clear.
    let mut file = certs::create(&part, [], true)?;
    let mut at = 0;
    while !piece.is_empty() {
        file.write_all(&piece)?;
        at += piece.len();
        // Over a slow link, a recording that is being written grows between any two pieces.
        if listed["bytes"]
            .as_u64()
            .is_some_and(|bytes| at as u64 >= bytes)
        {
            break;
        }
        piece = client.page(&format!("/recordings/{name}/{at}")).await?;
    }
    file.sync_all()?;
    fs::rename(part, &path)?;
    let text = format!(
        "{}: {at} bytes. See it: cargo sim replay {}\n",
        path.display(),
        out.display()
    );
    let value = json!({ "file": path.to_string_lossy(), "bytes": at });
    Ok(Report { text, value })
}
