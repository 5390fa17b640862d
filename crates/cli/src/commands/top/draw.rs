//! Draws a frame, in ASCII and without colour. All outside text passes through [`display_safe`].

use std::time::Duration;

use fencelock::{
    LockName,
    admin::{HolderView, display_safe},
};
use ratatui::Frame;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Style, Stylize as _};
use ratatui::text::{Line, Text};
use ratatui::widgets::{Paragraph, Row, Table, Wrap};
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use super::actions::Action;
use super::app::{App, Mode};
use super::locks::{Entry, summary};
use crate::base::duration;
use crate::view;

const HEADER: [&str; 7] = ["", "NAME", "HOLDER", "AGE", "TTL", "FENCING TOKEN", "WAIT"];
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
            app.selected = app.locks.get(name).map(|entry| (name.clone(), entry.holder.clone()));
            let text = match &app.selected {
                Some((name, holder)) => details(app, name, holder),
                None => Paragraph::new(line(&format!("{name} is no longer held"))),
            };
            frame.render_widget(text.scroll((*scroll, 0)), body);
        }
        Mode::Confirm(request) => {
            frame.render_widget(details(app, &request.name, &request.holder), body);
        }
    }
}

fn status(app: &App) -> Line<'static> {
    if let Some(error) = app.scan_error.as_ref().or(app.read_error.as_ref()) {
        return line(&format!("STALE: {error}")).reversed();
    }
    let note = match (app.locks.is_full(), app.is_complete) {
        (true, _) => " (list is full; use a PREFIX)",
        (_, false) => " (scanning)",
        _ => "",
    };
    let sort = format!("{:?}", app.sort).to_lowercase();
    let filter = if app.filter.is_empty() { "none" } else { &app.filter };
    line(&format!("locks: {}{note}   sort: {sort}   filter: {filter}", app.locks.len()))
}

fn prompt(app: &App) -> Line<'static> {
    let actions = if app.capabilities.conditional { "r revoke  x force-release  " } else { "" };
    match (&app.mode, &app.message) {
        (Mode::Confirm(request), _) => line(&match request.action {
            Action::Revoke => "Ask the holders above to release this lock? [y/N]".to_owned(),
            Action::ForceRelease => format!(
                "Force-release {}? A live one would keep running without the lock. [y/N]",
                view::count_holders(&request.holder)
            ),
        })
        .reversed(),
        (Mode::Filter, _) => line(&format!("/{}_   Enter keep  Esc clear", app.filter)),
        (_, Some(message)) => line(message).reversed(),
        (Mode::Details { .. }, _) => line(&format!("Esc back  j/k scroll  {actions}q quit")),
        (Mode::Table, _) => {
            line(&format!("j/k move  Enter details  / filter  s sort  {actions}q quit"))
        }
    }
}

fn details(app: &App, name: &LockName, holder: &HolderView) -> Paragraph<'static> {
    let text = view::show(name, holder, None, app.capabilities.dialect, &app.store);
    Paragraph::new(format!("\n{text}").lines().map(line).collect::<Text<'_>>())
        .wrap(Wrap { trim: false })
}

fn table(frame: &mut Frame<'_>, app: &mut App, area: Rect) {
    let rows = app.locks.select(&app.filter, app.sort);
    let height = usize::from(area.height.saturating_sub(1)).max(1);
    // The selection follows its lock as rows move, except that it sticks to the top of the table.
    let followed = app.selected.as_ref().filter(|_| app.cursor > 0);
    let followed = followed.and_then(|(name, _)| rows.iter().position(|row| row.0 == name));
    app.cursor = followed.unwrap_or(app.cursor).min(rows.len().saturating_sub(1));
    app.selected = rows.get(app.cursor).map(|&(name, it)| (name.clone(), it.holder.clone()));
    let offset = app.offset.min(rows.len().saturating_sub(height));
    app.offset = offset.clamp(app.cursor.saturating_sub(height - 1), app.cursor);
    let rows = rows.into_iter().enumerate().skip(app.offset).take(height);
    app.visible = rows.clone().map(|(_, (name, _))| name.clone()).collect();

    let rows: Vec<_> = rows
        .map(|(index, (name, entry))| (index == app.cursor, name, entry))
        .map(|(is_selected, name, entry)| (is_selected, cells(name, entry, is_selected)))
        .collect();
    let longest = |column: usize| {
        rows.iter().map(|(_, cells)| cells[column].width()).fold(HEADER[column].len(), usize::max)
    };
    let widths = widths(area.width, longest(NAME), longest(HOLDER));
    let columns = Layout::horizontal(widths).spacing(1).split(area);
    let rows = rows.into_iter().map(|(is_selected, cells)| {
        let row =
            Row::new(cells.iter().zip(&*columns).enumerate().map(|(column, (text, area))| {
                let width = usize::from(area.width);
                match column {
                    // Related names usually differ at the end, as in `invoice:123`.
                    NAME => fit(text, width, width * 2 / 3),
                    HOLDER => fit_holder(text, width),
                    _ => fit(text, width, 0),
                }
            }));
        if is_selected { row.style(Style::new().reversed()) } else { row }
    });
    let header = Row::new(HEADER).bold();
    frame.render_widget(Table::new(rows, columns.iter().map(|it| it.width)).header(header), area);
}

/// Divides the width. The name and holder columns each get the room that the other does not need.
fn widths(total: u16, longest_name: usize, longest_holder: usize) -> [Constraint; 7] {
    let mut widths = [1, 0, 0, 6, 13, 16, 4];
    let room = total.saturating_sub(widths.iter().map(|width| width + 1).sum::<u16>() - 1);
    let [name, holder] = [longest_name, longest_holder].map(|it| it.try_into().unwrap_or(room));
    widths[NAME] = name.min(room.saturating_sub(holder).max(room / 2 + room / 16));
    widths[HOLDER] = room - widths[NAME];
    widths.map(Length)
}

fn cells(name: &LockName, entry: &Entry, is_selected: bool) -> [String; 7] {
    let holder = &entry.holder;
    let age = holder.since.map(|since| duration::show(since.elapsed().unwrap_or_default()));
    let ttl = match (entry.read_at.elapsed(), holder.remaining) {
        (age, _) if age > STALE_AFTER => format!("stale {}", duration::show(age)),
        (_, None) => "no expiry".to_owned(),
        (_, Some(left)) => {
            let cell = |index| if left > entry.longest / BAR_WIDTH * index { '#' } else { '.' };
            format!("{} {}", (0..BAR_WIDTH).map(cell).collect::<String>(), duration::show(left))
        }
    };
    [
        if is_selected { ">" } else { "" }.to_owned(),
        name.to_string(),
        format!("{}{}", if holder.revoked { "revoked " } else { "" }, summary(holder)),
        age.unwrap_or_else(|| "-".to_owned()),
        ttl,
        holder.fencing_token.map_or("-".to_owned(), |token| token.as_u64().to_string()),
        holder.waiting.to_string(),
    ]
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
    let start = take_columns(text.chars(), width.saturating_sub(tail + 1));
    let end: Vec<char> = take_columns(text.chars().rev(), tail).collect();
    start.chain(['~']).chain(end.into_iter().rev()).collect()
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
