//! Accessibility checks with axe-core. It is fetched from the npm registry for tests, and never shipped.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::browser::{Browser, folder};

const PACKAGE: &str = "axe-core@4.14.1";

/// Fetches the script once, and returns its path.
fn script() -> anyhow::Result<PathBuf> {
    let folder = folder()?.join("axe");
    let script = folder.join("package/axe.min.js");
    if !script.exists() {
        std::fs::create_dir_all(&folder)?;
        let packed = Command::new("npm")
            .args(["pack", "--silent", PACKAGE])
            .current_dir(&folder)
            .output();
        let packed = packed.context("axe is fetched with npm")?;
        ensure!(
            packed.status.success(),
            "npm pack: {}",
            String::from_utf8_lossy(&packed.stderr)
        );
        let name = String::from_utf8(packed.stdout)?;
        let unpacked = Command::new("tar")
            .args(["xzf", name.trim()])
            .current_dir(&folder)
            .status()?;
        ensure!(unpacked.success(), "tar cannot unpack {name}");
    }
    Ok(script)
}

/// Checks the page against WCAG 2.2 AA, and returns the violations.
pub(super) async fn check(browser: &Browser) -> anyhow::Result<Vec<String>> {
    let script = match script() {
        Ok(script) => script,
        Err(error) => {
            proffer_skip::skip!("axe is not here: {error:#}");
            return Ok(Vec::new());
        }
    };
    let source = std::fs::read_to_string(script)?;
    browser.run(&source).await?;
    let found = browser
        .run_later(
            "const done = arguments[arguments.length - 1];
                 const values = ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa'];
                 axe.run(document, { runOnly: { type: 'tag', values } }).then(
                   (found) => done(found.violations.flatMap((rule) => rule.nodes.slice(0, 3).map((node) =>
                     `${rule.id}: ${node.target} ${node.failureSummary.replaceAll('\\n', ' ')}`))),
                   (error) => done([String(error)]))",
        )
        .await?;
    let found = found.as_array().into_iter().flatten();
    Ok(found.filter_map(Value::as_str).map(str::to_owned).collect())
}
