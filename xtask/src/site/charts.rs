//! Draws the charts of the manual's figures. Each comes from the table before it, which holds a measurement's output, so a chart
//! cannot disagree with its numbers.

use std::fmt::Write;
use std::fs;

use anyhow::{Context, Result, ensure};

use crate::foreign::root;

const FOLDER: &str = "docs/reference";
const WIDTH: usize = 660;
const LONGEST_BAR: f64 = 420.0;
const LINE: usize = 20;
/// Larder's, and that of the peers.
const COLOURS: [&str; 2] = ["#b4530a", "#78716c"];

/// A cell such as `3.3 s`, `1,504` or `0.71 to 0.92`.
struct Figure<'a> {
    text: &'a str,
    least: f64,
    most: f64,
    unit: &'a str,
}

/// Redraws the outdated charts, and fails if there were any, so that the gate notices them.
pub fn redraw() -> Result<()> {
    let folder = root().join(FOLDER);
    let page = fs::read_to_string(folder.join("figures.md"))?;
    let paragraphs: Vec<&str> = page.split("\n\n").collect();
    let mut redrawn = Vec::new();
    for (table, image) in paragraphs.iter().zip(paragraphs.iter().skip(1)) {
        let image = image.trim().strip_prefix("![").and_then(|it| it.strip_suffix(')'));
        let Some((title, file)) = image.and_then(|it| it.split_once("](")) else { continue };
        let chart = draw(title, table).with_context(|| format!("the table before {file}"))?;
        if fs::read_to_string(folder.join(file)).ok().as_ref() != Some(&chart) {
            fs::write(folder.join(file), chart)?;
            redrawn.push(file);
        }
    }
    ensure!(redrawn.is_empty(), "commit the redrawn charts in {FOLDER}: {}", redrawn.join(", "));
    Ok(())
}

/// One group of bars for each row. Figures with the same unit share a scale.
fn draw(title: &str, table: &str) -> Result<String> {
    let mut lines = table.lines().map(|line| line.trim_matches('|').split('|').map(str::trim));
    let columns: Vec<&str> = lines.next().context("it is empty")?.skip(1).collect();
    let mut rows = Vec::new();
    for mut cells in lines.skip(1) {
        let label = cells.next().context("a row has no label")?;
        rows.push((label, cells.map(Figure::parse).collect::<Result<Vec<_>>>()?));
    }
    ensure!(!rows.is_empty(), "it has no rows");
    let (mut body, mut y) = (String::new(), 2 * LINE);
    for (label, figures) in &rows {
        y += LINE;
        writeln!(body, r#"<text x="20" y="{y}">{}</text>"#, escape(label))?;
        y += LINE / 3;
        for (place, (column, figure)) in columns.iter().zip(figures).enumerate() {
            let alike = rows.iter().flat_map(|it| &it.1).filter(|it| it.unit == figure.unit);
            let scale = LONGEST_BAR / alike.map(|it| it.most).fold(f64::MIN_POSITIVE, f64::max);
            let [least, most] = [figure.least, figure.most].map(|it| (it * scale).max(1.0));
            let colour = COLOURS[place.min(1)];
            let name = if columns.len() > 1 { format!(" · {column}") } else { String::new() };
            writeln!(
                body,
                r#"<g fill="{colour}" transform="translate(20 {y})"><rect width="{most:.0}" height="15" opacity=".4"/><rect width="{least:.0}" height="15"/><text x="{:.0}" y="12">{}</text></g>"#,
                most + 8.0,
                escape(&format!("{}{name}", figure.text)),
            )?;
            y += LINE;
        }
    }
    let (title, height) = (escape(title), y + LINE / 2);
    Ok(format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" font-family="system-ui, sans-serif" font-size="13">
<title>{title}</title>
<rect width="{WIDTH}" height="{height}" rx="10" fill="#fafaf7"/>
<text x="20" y="30" font-size="15" font-weight="bold">{title}</text>
{body}</svg>
"##
    ))
}

impl<'a> Figure<'a> {
    fn parse(text: &'a str) -> Result<Self> {
        let number = |word: &str| word.replace(',', "").parse::<f64>().ok();
        let mut numbers = text.split(' ').filter_map(number);
        let least = numbers.next().with_context(|| format!("`{text}` has no number"))?;
        let unit = text.rsplit(' ').next().filter(|word| number(word).is_none()).unwrap_or("");
        Ok(Figure { text, least, most: numbers.next().unwrap_or(least), unit })
    }
}

fn escape(markdown: &str) -> String {
    markdown.replace('`', "").replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_of_one_unit_share_a_scale() {
        let table = "| Work | Ours | Theirs |\n|---|--:|--:|\n| `a<b` | 250 to 500 ms | 1,000 ms |\n| c | 1 % | 2 % |";
        let chart = draw("Waits", table).unwrap();
        let widths = chart.split("<rect width=\"").skip(2).filter_map(|it| it.split('"').next());
        assert_eq!(widths.collect::<Vec<_>>().join(" "), "210 105 420 420 210 210 420 420");
        assert!(chart.contains(">a&lt;b<") && chart.contains(">1,000 ms · Theirs<"), "{chart}");
        assert!(draw("Waits", "| Work | Ours |\n|---|--:|\n| a | none |").is_err());
    }
}
