//! Rewrites the marked regions of the README and the manual from the stored runs.
//!
//! A region is `<!-- bench KIND RUN; OPTION; … -->`, the generated text, and `<!-- /bench -->`. `RUN` names
//! `docs/data/RUN.json`, and [`View::parse`] has the options.
//!
//! | Kind | Text |
//! |---|---|
//! | `table` | A table |
//! | `figure` | One median, or one ratio, for use inside a sentence |
//! | `chart` | The image `docs/data/RUN.svg`, with every sample of one measure |
//! | `plot` | The image `docs/data/RUN-NAME.svg`, with one measure over the cases. Its head is `plot RUN NAME`. |
//! | `source` | A sentence with the date, the machine and the versions |
//! | `results` | A table with its source, or a sentence that no run is stored |

mod chart;
pub mod view;

use crate::run::Run;
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use view::View;

const BEGIN: &str = "<!-- bench ";
const END: &str = "<!-- /bench -->";

#[derive(clap::Args)]
pub struct Args {
    /// Change nothing, and fail if a page is out of date
    #[arg(long)]
    check: bool,
    /// The repository
    #[arg(long, default_value = ".")]
    root: PathBuf,
}

pub fn update(args: &Args) -> Result<()> {
    let mut pages = vec![PathBuf::from("README.md")];
    find_pages(&args.root, Path::new("docs"), &mut pages).context("cannot read docs/; set --root")?;
    let mut files = BTreeMap::new();
    for page in pages {
        generate(&args.root, &page, &mut files).with_context(|| page.display().to_string())?;
    }
    for (path, text) in files {
        if std::fs::read_to_string(&path).ok().as_ref() != Some(&text) {
            ensure!(
                !args.check,
                "{} is out of date: run `bench report`",
                path.display()
            );
            std::fs::write(&path, text)?;
            println!("wrote {}", path.display());
        }
    }
    Ok(())
}

fn find_pages(root: &Path, folder: &Path, pages: &mut Vec<PathBuf>) -> Result<()> {
    for entry in std::fs::read_dir(root.join(folder))? {
        let path = folder.join(entry?.file_name());
        if root.join(&path).is_dir() {
            find_pages(root, &path, pages)?;
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(path);
        }
    }
    Ok(())
}

/// Adds the text that a page and its charts should have to `files`.
fn generate(root: &Path, page: &Path, files: &mut BTreeMap<PathBuf, String>) -> Result<()> {
    let data = root.join("docs/data");
    let link = match page.strip_prefix("docs") {
        Ok(inside) => "../".repeat(inside.iter().count() - 1) + "data",
        Err(_) => "docs/data".to_owned(),
    };
    let old = std::fs::read_to_string(root.join(page))?;
    let text = rewrite(&old, |marker| {
        let (head, options) = marker.split_once(';').unwrap_or((marker, ""));
        let (kind, name) = head.split_once(' ').context("expected a kind and a run")?;
        let image = name.replace(' ', "-") + ".svg";
        let name = name.split(' ').next().unwrap_or(name);
        let path = data.join(format!("{name}.json"));
        // A page names the file in the command that stores it. Otherwise the name is mistyped, which `Run::read` reports.
        if kind == "results" && !path.exists() && old.contains(&format!("--store docs/data/{name}.json")) {
            return Ok("\n\nNo run of this benchmark is stored.\n\n".to_owned());
        }
        let run = Run::read(&path)?;
        let source = format!("{} ([samples]({link}/{name}.json)).", view::source(&run));
        let view = View::parse(&run, options)?;
        let block = match kind {
            "figure" => return view.figure(),
            "table" => view.table(),
            "source" => source,
            "results" => format!("{}\n\n{source}", view.table()),
            "chart" | "plot" => {
                let draw = if kind == "plot" { chart::plot } else { chart::draw };
                files.insert(data.join(&image), draw(&view)?);
                format!("![{}: every sample]({link}/{image})", view.measures[0])
            }
            _ => bail!("unknown kind '{kind}'"),
        };
        Ok(format!("\n\n{block}\n\n"))
    })?;
    files.insert(root.join(page), text);
    Ok(())
}

/// A mistyped marker is an error. It would otherwise make prose a part of a region, or a figure prose.
fn rewrite(page: &str, mut render: impl FnMut(&str) -> Result<String>) -> Result<String> {
    let mut parts = page.split(BEGIN);
    let mut text = parts.next().unwrap_or_default().to_owned();
    ensure!(
        !text.contains(END),
        "the first `{END}` has no `{BEGIN}` before it"
    );
    let line_end = if text.contains("\r\n") { "\r\n" } else { "\n" };
    for part in parts {
        let line = part.lines().next().unwrap_or_default();
        let (marker, rest) = part
            .split_once(" -->")
            .with_context(|| format!("`{BEGIN}{line}` has no end"))?;
        let region = rest.split_once(END).filter(|(old, _)| !old.contains("<!--"));
        let (_, after) = region.with_context(|| format!("the region '{marker}' has no `{END}`"))?;
        ensure!(
            !after.contains(END),
            "a `{END}` after the region '{marker}' has no `{BEGIN}` before it"
        );
        let generated = render(marker).with_context(|| format!("the region '{marker}'"))?;
        text += &format!(
            "{BEGIN}{marker} -->{}{END}{after}",
            generated.replace('\n', line_end)
        );
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pages_show_the_stored_runs() -> Result<()> {
        let root = test_kit::binary::workspace();
        update(&Args { check: true, root })
    }

    #[test]
    fn only_regions_are_rewritten() -> Result<()> {
        let render = |marker: &str| Ok(marker.to_uppercase());
        let page = rewrite("a <!-- bench x -->old<!-- /bench --> b", render)?;
        assert_eq!(page, "a <!-- bench x -->X<!-- /bench --> b");
        let page = rewrite("a\r\n<!-- bench x\ny --><!-- /bench -->", render)?;
        assert_eq!(page, "a\r\n<!-- bench x\ny -->X\r\nY<!-- /bench -->");
        for mistyped in [
            "<!-- bench x --> prose <!-- bench y --><!-- /bench -->",
            "<!-- bench x --> prose <!--bench y --><!-- /bench -->",
            "<!--bench x -->1<!-- /bench -->",
            "<!-- bench x --><!-- /bench --> <!--bench y -->1<!-- /bench -->",
        ] {
            assert!(rewrite(mistyped, render).is_err(), "{mistyped}");
        }
        Ok(())
    }
}
