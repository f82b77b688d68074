//! Lines of styled text, and a table that leaves out its least important columns where there is no room. It must never know what
//! the columns mean.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::display::padding;

/// How a piece of text looks on a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// As it is.
    Plain,
    /// Of less interest.
    Dim,
    /// A title.
    Bold,
    /// Something to look after.
    Alarm,
}

/// Pieces of one line.
pub type Line = Vec<(Style, String)>;

/// One column.
pub struct Column {
    title: &'static str,
    /// 0: always there; the highest is left out first.
    rank: u8,
    is_text: bool,
    cells: Vec<(Style, String)>,
}

impl Column {
    /// A column whose cells stand at the left.
    pub fn text(title: &'static str, rank: u8, cells: Vec<(Style, String)>) -> Column {
        Column { title, rank, is_text: true, cells }
    }

    /// A column whose cells stand at the right.
    pub fn number(title: &'static str, rank: u8, cells: Vec<(Style, String)>) -> Column {
        Column { title, rank, is_text: false, cells }
    }

    fn width(&self) -> usize {
        let cells = self.cells.iter().map(|(_, text)| text.width());
        cells.max().unwrap_or(0).max(self.title.len())
    }

    fn pad(&self, text: &str) -> String {
        let spaces = padding(text, self.width());
        if self.is_text { format!("{text}{spaces}") } else { spaces + text }
    }
}

/// The title line and one line a row, within the width as far as the columns of rank 0 allow.
pub fn lines(mut columns: Vec<Column>, width: usize) -> Vec<Line> {
    let needed = |columns: &[Column], gap: usize| {
        columns.iter().map(|column| column.width() + gap).sum::<usize>().saturating_sub(gap)
    };
    while needed(&columns, 1) > width {
        let Some(last) = columns.iter().map(|column| column.rank).max().filter(|rank| *rank > 0)
        else {
            break;
        };
        // Of equal ones the rightmost.
        let at = columns.iter().rposition(|column| column.rank == last).unwrap_or(0);
        columns.remove(at);
    }
    let gap = (1..=3).rev().find(|gap| needed(&columns, *gap) <= width).unwrap_or(1);
    let gap = " ".repeat(gap);
    let titles: Vec<String> = columns.iter().map(|column| column.pad(column.title)).collect();
    let mut lines = vec![vec![(Style::Bold, titles.join(&gap))]];
    for row in 0..columns.first().map_or(0, |column| column.cells.len()) {
        let mut line = Line::new();
        for column in &columns {
            let Some((style, text)) = column.cells.get(row) else { continue };
            if !line.is_empty() {
                line.push((Style::Plain, gap.clone()));
            }
            line.push((*style, column.pad(text)));
        }
        lines.push(line);
    }
    lines
}

/// The text of a line, cut at the width; with escape sequences for the styles if wanted.
pub fn render(line: &Line, width: usize, has_styles: bool) -> String {
    let (mut text, mut used) = (String::new(), 0);
    for (style, part) in line {
        let fits = |letter: &char| {
            used += letter.width().unwrap_or(1);
            used <= width
        };
        let part: String = part.chars().take_while(fits).collect();
        let code = match style {
            Style::Plain => "",
            Style::Dim => "\x1b[2m",
            Style::Bold => "\x1b[1m",
            Style::Alarm => "\x1b[1;31m",
        };
        if has_styles && !code.is_empty() && !part.is_empty() {
            text.extend([code, &part, "\x1b[0m"]);
        } else {
            text.push_str(&part);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn columns() -> Vec<Column> {
        let cells = |text: &str| vec![(Style::Plain, text.to_owned()), (Style::Alarm, "-".into())];
        vec![
            Column::text("NODE", 0, cells("127.0.0.1:7000")),
            Column::text("ZONE", 2, cells("a")),
            Column::number("KEYS", 1, cells("12.5k")),
        ]
    }

    #[test]
    fn columns_are_left_out_by_rank_and_lines_never_exceed_the_width() {
        let drawn = |width: usize| -> Vec<String> {
            lines(columns(), width).iter().map(|line| render(line, width, false)).collect()
        };
        assert_eq!(drawn(30)[0], "NODE             ZONE    KEYS");
        assert_eq!(drawn(25)[1], "127.0.0.1:7000 a    12.5k");
        assert_eq!(drawn(24)[1], "127.0.0.1:7000   12.5k");
        assert_eq!(drawn(15), ["NODE          ", "127.0.0.1:7000", "-             "]);
        assert_eq!(drawn(5)[1], "127.0");
    }

    #[test]
    fn styles_are_closed_where_they_end() {
        let line = vec![(Style::Alarm, "down".to_owned()), (Style::Plain, " x".to_owned())];
        assert_eq!(render(&line, 5, true), "\x1b[1;31mdown\x1b[0m ");
        assert_eq!(render(&line, 80, false), "down x");
    }
}
