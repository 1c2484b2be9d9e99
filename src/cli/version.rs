//! `quorate version`: prints the program's version, build details, and frame and file format versions.

use super::Failure;
use super::output::{Output, columns};
use quorate_core::wire::frame;
use quorate_runtime::config::FORMAT_VERSION;
use serde_json::json;

pub fn run(output: Output) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    let commit = option_env!("QUORATE_COMMIT");
    let built = [("byzantine", cfg!(feature = "byzantine")), ("canaries", cfg!(feature = "canaries"))];
    let features: Vec<&str> = built.into_iter().filter(|(_, with)| *with).map(|(name, _)| name).collect();
    output.print(
        || {
            let row = |name: &str, value: String| vec![name.to_owned(), value];
            columns(&[
                row("quorate", version.to_owned()),
                row("commit", commit.unwrap_or("not recorded").to_owned()),
                row("frames", frame::VERSION.to_string()),
                row("files", FORMAT_VERSION.to_string()),
                row("features", if features.is_empty() { "none".into() } else { features.join(", ") }),
                row("built for", format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS)),
            ])
        },
        || {
            json!({
                "version": version, "commit": commit, "frame_version": frame::VERSION, "format_version": FORMAT_VERSION,
                "features": features, "arch": std::env::consts::ARCH, "os": std::env::consts::OS,
            })
        },
    );
    Ok(())
}
