//! Counts and tables as the tools print them. It uses no other module of the program, so that all can use it.

use comfy_table::{CellAlignment, Table, presets};
use unicode_width::UnicodeWidthStr;

/// A count with its noun.
pub fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Rows as lines with aligned columns.
pub fn table(rows: &[impl AsRef<[String]>], alignment: CellAlignment) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).add_rows(rows.iter().map(AsRef::as_ref));
    for column in table.column_iter_mut() {
        column.set_padding((0, 2)).set_cell_alignment(alignment);
    }
    table.trim_fmt() + "\n"
}

/// The spaces that fill up a text to so many columns of a terminal.
pub fn padding(text: &str, width: usize) -> String {
    " ".repeat(width.saturating_sub(text.width()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_by_their_width_on_a_terminal() {
        let rows = [["東京", "1"], ["e\u{301}", "22"]].map(|row| row.map(str::to_owned));
        assert_eq!(table(&rows, CellAlignment::Left), "東京  1\ne\u{301}     22\n");
        assert_eq!(table(&rows, CellAlignment::Right), "東京   1\n   e\u{301}  22\n");
        assert_eq!(padding("東京", 5), " ");
    }
}
