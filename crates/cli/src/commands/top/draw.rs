//! Draws a frame, in ASCII and without colour. All outside text passes through [`display_safe`].

use std::time::Duration;

use fencelock::{
    LockName,
    admin::{DetailsView, HolderView, Inspection, display_safe},
};
use ratatui::Frame;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize as _};
use ratatui::text::{Line, Text};
use ratatui::widgets::{Paragraph, Row, Table, Wrap};
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use super::actions::{Action, Request};
use super::app::{App, Mode};
use super::locks::{Entry, summary};
use crate::base::duration;
use crate::view;

const HEADER: [&str; 7] = ["", "NAME", "HOLDER", "AGE", "TTL", "FENCING TOKEN", "WAIT"];
/// The widths of the columns in `HEADER`. The name and the holder share the remaining room.
const FIXED_WIDTHS: [u16; 7] = [1, 0, 0, 6, 13, 16, 4];
const NAME: usize = 1;
const HOLDER: usize = 2;
const BAR_WIDTH: u32 = 6;
/// A row is marked once it has missed two refreshes.
const STALE_AFTER: Duration = Duration::from_secs(3);

pub(super) fn frame(frame: &mut Frame<'_>, app: &mut App) {
    let [title, state, body, footer] =
        Layout::vertical([Length(1), Length(1), Fill(1), Length(1)]).areas(frame.area());
    frame.render_widget(line(&format!("fencelock top - {}", app.store)).bold(), title);
    frame.render_widget(status(app), state);
    frame.render_widget(prompt(app), footer);

    match &app.mode {
        Mode::Table | Mode::Filter => table(frame, app, body),
        Mode::Details { name, scroll } => {
            app.visible = vec![name.clone()];

            // Prefer the holder that was read with the waiters. A newer one could be among them.
            let full = app.details_of(name).map(|details| &details.view);
            let holder = match full.map(|full| &full.state) {
                Some(Inspection::Held(holder)) => Some(holder),
                Some(_) => None,
                None => app.locks.get(name).map(|entry| &entry.holder),
            };

            let text = match holder {
                Some(holder) => details(app, name, holder, full),
                None => Paragraph::new(line(&format!("{name} is no longer held"))),
            };
            frame.render_widget(text.scroll((*scroll, 0)), body);
            app.selected = holder.map(|holder| (name.clone(), holder.clone()));
        }
        Mode::Confirm(request) => {
            frame.render_widget(details(app, &request.name, &request.holder, None), body);
        }
    }
}

fn status(app: &App) -> Line<'static> {
    if let Some(error) = app.scan_error.as_ref().or(app.read_error.as_ref()) {
        return line(&format!("STALE: {error}")).reversed();
    }

    let note = if app.locks.is_full() {
        " (list is full; use a PREFIX)"
    } else if !app.is_complete {
        " (scanning)"
    } else {
        ""
    };
    let sort = format!("{:?}", app.sort).to_lowercase();
    let filter = if app.filter.is_empty() { "none" } else { &app.filter };
    line(&format!("locks: {}{note}   sort: {sort}   filter: {filter}", app.locks.len()))
}

fn prompt(app: &App) -> Line<'static> {
    let actions = if app.capabilities.conditional { "r revoke  x force-release  " } else { "" };
    match (&app.mode, &app.message) {
        (Mode::Confirm(request), _) => line(&question(request)).reversed(),
        (Mode::Filter, _) => line(&format!("/{}_   Enter keep  Esc clear", app.filter)),
        (_, Some(message)) => line(message).reversed(),
        (Mode::Details { .. }, _) => line(&format!("Esc back  j/k scroll  {actions}q quit")),
        (Mode::Table, _) => {
            line(&format!("j/k move  Enter details  / filter  s sort  {actions}q quit"))
        }
    }
}

fn question(request: &Request) -> String {
    match request.action {
        Action::Revoke => "Ask the holders above to release this lock? [y/N]".to_owned(),
        Action::ForceRelease => format!(
            "Force-release {}? A live one would keep running without the lock. [y/N]",
            view::count_holders(&request.holder)
        ),
    }
}

fn details(
    app: &App,
    name: &LockName,
    holder: &HolderView,
    full: Option<&DetailsView>,
) -> Paragraph<'static> {
    let text = view::show(name, holder, full, app.capabilities.dialect, &app.store);
    let lines: Text<'_> = format!("\n{text}").lines().map(line).collect();
    Paragraph::new(lines).wrap(Wrap { trim: false })
}

fn table(frame: &mut Frame<'_>, app: &mut App, area: Rect) {
    let below_header = area.height.saturating_sub(1);
    let height = usize::from(below_header).max(1);
    let page = scroll_to_selection(app, height);

    let widths = widths(area.width, longest(&page, NAME), longest(&page, HOLDER));
    let columns = Layout::horizontal(widths).spacing(1).split(area);

    let mut rows = Vec::new();
    for (index, cells) in (app.offset..).zip(&page) {
        let mut row = fit_row(cells, &columns);
        if index == app.cursor {
            row = row.style(Style::new().reversed());
        }
        rows.push(row);
    }

    let header = Row::new(HEADER).bold();
    let table = Table::new(rows, columns.iter().map(|column| column.width)).header(header);
    frame.render_widget(table, area);
}

/// Updates the selection and brings it into view. Returns the cells of the visible rows.
fn scroll_to_selection(app: &mut App, height: usize) -> Vec<[String; 7]> {
    let rows = app.locks.select(&app.filter, app.sort);

    // The selection follows its lock as rows move, except that it sticks to the top of the table.
    if app.cursor > 0
        && let Some((selected, _)) = &app.selected
        && let Some(index) = rows.iter().position(|&(name, _)| name == selected)
    {
        app.cursor = index;
    }
    let last_row = rows.len().saturating_sub(1);
    app.cursor = app.cursor.min(last_row);
    app.selected = rows.get(app.cursor).map(|&(name, entry)| (name.clone(), entry.holder.clone()));

    let last_page = rows.len().saturating_sub(height);
    let cursor_at_bottom = app.cursor.saturating_sub(height - 1);
    let cursor_at_top = app.cursor;
    app.offset = app.offset.min(last_page).clamp(cursor_at_bottom, cursor_at_top);

    app.visible.clear();
    let mut page = Vec::new();
    for (index, (name, entry)) in rows.into_iter().enumerate().skip(app.offset).take(height) {
        app.visible.push(name.clone());
        page.push(cells(name, entry, index == app.cursor));
    }
    page
}

/// Returns the width of a column's longest cell, including its header.
fn longest(page: &[[String; 7]], column: usize) -> usize {
    let longest_cell = page.iter().map(|cells| cells[column].width()).max().unwrap_or(0);
    longest_cell.max(HEADER[column].len())
}

/// Divides the width. The name and holder columns each get the room that the other does not need.
fn widths(total: u16, longest_name: usize, longest_holder: usize) -> [Constraint; 7] {
    let mut widths = FIXED_WIDTHS;
    let gaps = 6;
    let fixed: u16 = widths.iter().sum();
    let room = total.saturating_sub(fixed + gaps);

    let name = u16::try_from(longest_name).unwrap_or(room);
    let holder = u16::try_from(longest_holder).unwrap_or(room);
    // If both are long, the name gets a little more than half.
    let name_share = room / 2 + room / 16;
    let room_for_name = room.saturating_sub(holder).max(name_share);

    widths[NAME] = name.min(room_for_name);
    widths[HOLDER] = room - widths[NAME];
    widths.map(Length)
}

fn cells(name: &LockName, entry: &Entry, is_selected: bool) -> [String; 7] {
    let holder = &entry.holder;
    let marker = if is_selected { ">" } else { "" };
    let revoked = if holder.revoked { "revoked " } else { "" };
    let age = match holder.since {
        Some(since) => duration::show(since.elapsed().unwrap_or_default()),
        None => "-".to_owned(),
    };

    [
        marker.to_owned(),
        name.to_string(),
        format!("{revoked}{}", summary(holder)),
        age,
        ttl_cell(entry),
        holder.fencing_token.map_or("-".to_owned(), |token| token.as_u64().to_string()),
        holder.waiting.to_string(),
    ]
}

fn ttl_cell(entry: &Entry) -> String {
    let since_read = entry.read_at.elapsed();
    if since_read > STALE_AFTER {
        return format!("stale {}", duration::show(since_read));
    }
    let Some(left) = entry.holder.remaining else { return "no expiry".to_owned() };

    let step = entry.longest / BAR_WIDTH;
    let bar: String =
        (0..BAR_WIDTH).map(|index| if left > step * index { '#' } else { '.' }).collect();
    format!("{bar} {}", duration::show(left))
}

/// Cuts each cell to the width of its column.
fn fit_row(cells: &[String], columns: &[Rect]) -> Row<'static> {
    let mut fitted = Vec::new();
    for (column, (text, area)) in cells.iter().zip(columns).enumerate() {
        let width = usize::from(area.width);
        let cell = match column {
            // Related names usually differ at the end, as in `invoice:123`.
            NAME => fit(text, width, width * 2 / 3),
            HOLDER => fit_holder(text, width),
            _ => fit(text, width, 0),
        };
        fitted.push(cell);
    }
    Row::new(fitted)
}

/// Cuts a holder's summary. The final `pid@host` goes first, and then the middle of the label.
fn fit_holder(text: &str, width: usize) -> String {
    match text.rsplit_once(' ') {
        Some((label, _)) if display_safe(label).width() >= width => fit(label, width, width / 2),
        _ => fit(text, width, 0),
    }
}

/// Cuts text to `width` columns, keeping up to `tail` columns of its end. `~` marks the cut.
fn fit(text: &str, width: usize, tail: usize) -> String {
    let text = display_safe(text);
    if text.width() <= width {
        return text;
    }

    let head = width.saturating_sub(tail + "~".len());
    let start = take_columns(text.chars(), head);
    let mut end: Vec<char> = take_columns(text.chars().rev(), tail).collect();
    end.reverse();

    start.chain(['~']).chain(end).collect()
}

fn take_columns(text: impl Iterator<Item = char>, width: usize) -> impl Iterator<Item = char> {
    let mut used = 0;
    text.take_while(move |character| {
        used += character.width().unwrap_or(0);
        used <= width
    })
}

fn line(text: &str) -> Line<'static> {
    Line::raw(display_safe(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cut_holder_keeps_the_end_of_its_label() {
        let holder = "nightly-eu-west-1 42@web";
        assert_eq!(fit_holder(holder, 14), "nightl~-west-1");
        assert_eq!(fit_holder(holder, 17), "nightly-eu-west-1");
        assert_eq!(fit_holder(holder, 21), "nightly-eu-west-1 42~");
        assert_eq!(fit_holder(holder, 24), holder);
    }

    #[test]
    fn cut_text_keeps_its_end_and_fits() {
        assert_eq!(fit("billing/invoice:123", 12, 8), "bil~oice:123");
        assert_eq!(fit("billing", 4, 0), "bil~");
        for width in 1..20 {
            assert!(fit("請求書/日本/東京:123", width, width * 2 / 3).width() <= width);
        }
    }
}
