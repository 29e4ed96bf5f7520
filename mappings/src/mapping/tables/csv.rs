//! Reads CSV as spreadsheets and inventories export it.

use itertools::Itertools as _;

const DELIMITERS: [u8; 4] = *b"|\t;,";

/// The cells of a file, in one text. That takes a tenth of the memory that a string for each cell would.
#[derive(Debug, Default)]
pub(super) struct Sheet {
    pub(super) columns: Vec<String>,
    cells: String,
    /// Where each cell ends, row by row.
    ends: Vec<u32>,
}

impl Sheet {
    /// The first row has the names of the columns. The text must be shorter than 4 GiB.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (skipped_lines, text, delimiter) = without_preamble(text);
        let mut reader = csv::ReaderBuilder::new();
        let reader = reader
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true);
        let mut reader = reader.from_reader(text.as_bytes());
        let (mut sheet, mut row) = (Self::default(), csv::StringRecord::new());
        sheet.cells.reserve(text.len());
        let mut last_start = 0;
        while reader
            .read_record(&mut row)
            .map_err(|error| error.to_string())?
        {
            last_start = row.position().map_or(0, csv::Position::byte);
            let line = || line_at(text, last_start) + skipped_lines;
            sheet
                .add(&row)
                .map_err(|why| format!("line {}: {why}", line()))?;
        }
        // The parser takes all that follows an open quote for one cell.
        let last_row = &text[usize::try_from(last_start).unwrap_or_default()..];
        if last_row.contains(['\n', '\r']) && ends_in_quotes(last_row, delimiter) {
            let line = line_at(text, last_start) + skipped_lines;
            return Err(format!("line {line}: a quotation mark is not closed"));
        }
        sheet.cells.shrink_to_fit();
        sheet.ends.shrink_to_fit();
        Ok(sheet)
    }

    fn add(&mut self, row: &csv::StringRecord) -> Result<(), String> {
        let cells = || row.iter().map(str::trim);
        if cells().all(str::is_empty) {
            return Ok(());
        }
        if self.columns.is_empty() {
            self.columns = cells().map(str::to_owned).collect();
            return Ok(());
        }
        let width = self.columns.len();
        if row.len() < width || cells().skip(width).any(|cell| !cell.is_empty()) {
            return Err(format!(
                "it has {} cells, but the first row, which must name the columns, has {width}: {}",
                row.len(),
                self.columns.iter().join(", ")
            ));
        }
        for cell in cells().take(width) {
            self.cells.push_str(cell);
            self.ends.push(
                self.cells
                    .len()
                    .try_into()
                    .map_err(|_| "the file is too large")?,
            );
        }
        Ok(())
    }

    pub(super) fn rows(&self) -> u32 {
        let rows = self.ends.len().checked_div(self.columns.len());
        rows.map_or(0, |rows| rows.try_into().unwrap_or(u32::MAX))
    }

    pub(super) fn column(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|known| known == name)
    }

    pub(super) fn cell(&self, row: u32, column: usize) -> &str {
        let at = row as usize * self.columns.len() + column;
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.cells[start as usize..self.ends[at] as usize]
    }
}

/// Removes Excel's `sep=;` or PowerShell's `#TYPE`. Returns the number of such lines, the rest, and its delimiter.
fn without_preamble(text: &str) -> (usize, &str, u8) {
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    match first.trim_end_matches('\r').as_bytes() {
        [b's', b'e', b'p', b'=', delimiter] => (1, rest, *delimiter),
        [b'#', b'T', b'Y', b'P', b'E', b' ', ..] => (1, rest, delimiter_of(rest)),
        _ => (0, text, delimiter_of(text)),
    }
}

/// The most frequent one in the first line, outside of quotes.
fn delimiter_of(text: &str) -> u8 {
    let header = text
        .trim_start()
        .split(['\n', '\r'])
        .next()
        .unwrap_or_default();
    let unquoted = || header.split('"').step_by(2).flat_map(str::bytes);
    let count = |delimiter: &u8| unquoted().filter(|byte| byte == delimiter).count();
    DELIMITERS.into_iter().max_by_key(count).unwrap_or(b',')
}

/// Would a further line be part of this row?
fn ends_in_quotes(row: &str, delimiter: u8) -> bool {
    let text = format!("{row}\nnext");
    let mut reader = csv::ReaderBuilder::new();
    let reader = reader
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true);
    reader.from_reader(text.as_bytes()).into_records().count() == 1
}

/// The number of the first line that is not empty, from this byte on.
fn line_at(text: &str, byte: u64) -> usize {
    let rest = &text[usize::try_from(byte).unwrap_or_default()..];
    let before = &text[..text.len() - rest.trim_start_matches(['\r', '\n']).len()];
    before.matches('\n').count() + 1
}
