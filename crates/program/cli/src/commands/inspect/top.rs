//! `twinsite top`: the console's overview in the terminal, kept current.

use crate::commands::arguments::QueryArguments;
use crate::commands::connect::connect;
use crate::error::{CliError, Exit};
use crate::output;
use crate::signals::Interrupts;
use crossterm::terminal::{self, Clear, ClearType, DisableLineWrap, EnableLineWrap};
use crossterm::terminal::{EnterAlternateScreen, LeaveAlternateScreen};
use crossterm::{cursor, execute, queue};
use serde_json::json;
use std::io::{self, IsTerminal, Read, Write};
use tokio::sync::mpsc;
use twinsite_console::terminal::lines;
use twinsite_console::{ClusterMonitor, Overview};

/// Width of the text if the output is no terminal.
const DEFAULT_COLUMNS: usize = 120;
/// The byte that Ctrl-C sends in raw mode.
const CTRL_C: u8 = 3;

/// Redraws the overview until `q`. Prints it once for `--json`, or without a terminal.
pub(crate) async fn run(arguments: &QueryArguments) -> Result<Exit, CliError> {
    let mut monitor = ClusterMonitor::start(&connect(&arguments.client)?);
    let mut overview = monitor.next().await;
    if arguments.client.json || !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        return print_once(&overview, arguments.client.json);
    }

    let mut interrupts = Interrupts::new();
    let mut keys = read_keys();
    let mut first_line = 0_usize;
    let _screen = FullScreen::enter().map_err(CliError::Output)?;

    loop {
        first_line = draw(&overview, first_line).map_err(CliError::Output)?;
        tokio::select! {
            next = monitor.next() => overview = next,
            () = interrupts.next() => return Ok(Exit::Done),
            // The escape sequences of the arrow keys end with A and B.
            key = keys.recv() => match key {
                None | Some(b'q' | CTRL_C) => return Ok(Exit::Done),
                Some(b'k' | b'A') => first_line = first_line.saturating_sub(1),
                Some(b'j' | b'B') => first_line += 1,
                Some(_) => {}
            },
        }
    }
}

fn print_once(overview: &Overview, as_json: bool) -> Result<Exit, CliError> {
    if !overview.is_reachable {
        return Err(CliError::Unreachable(
            "no node answers; `twinsite status` shows the errors".to_owned(),
        ));
    }

    if as_json {
        output::json(&json!(overview))?;
    } else {
        output::line(&lines(overview, DEFAULT_COLUMNS).join("\n"))?;
    }

    Ok(if overview.has_quorum {
        Exit::Done
    } else {
        Exit::NoQuorum
    })
}

fn read_keys() -> mpsc::Receiver<u8> {
    let (sender, keys) = mpsc::channel(16);
    std::thread::spawn(move || {
        io::stdin()
            .lock()
            .bytes()
            .map_while(Result::ok)
            .try_for_each(|key| sender.blocking_send(key))
    });
    keys
}

/// Draws the lines that fit, from `first_line` on. Returns that line, limited to the text's end.
fn draw(overview: &Overview, first_line: usize) -> io::Result<usize> {
    let (columns, rows) = terminal::size()?;
    let lines = lines(overview, columns.into());
    let room = usize::from(rows).saturating_sub(1);
    let first_line = first_line.min(lines.len().saturating_sub(room));
    let footer = if lines.len() > room {
        "q quits; the arrow keys scroll"
    } else {
        "q quits"
    };
    let mut frame = Vec::new();
    queue!(frame, cursor::MoveTo(0, 0))?;
    for line in lines.iter().skip(first_line).take(room) {
        write!(frame, "{}{line}\r\n", Clear(ClearType::CurrentLine))?;
    }
    write!(frame, "{}{footer}", Clear(ClearType::FromCursorDown))?;

    let mut out = io::stdout().lock();
    out.write_all(&frame).and_then(|()| out.flush())?;
    Ok(first_line)
}

/// The terminal's alternate screen in raw mode. Dropping it restores the terminal.
struct FullScreen;

impl FullScreen {
    fn enter() -> io::Result<Self> {
        terminal::enable_raw_mode()?;
        let screen = Self;
        execute!(
            io::stdout(),
            EnterAlternateScreen,
            DisableLineWrap,
            cursor::Hide
        )?;
        Ok(screen)
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        // The terminal may be gone.
        execute!(
            io::stdout(),
            cursor::Show,
            EnableLineWrap,
            LeaveAlternateScreen
        )
        .ok();
        terminal::disable_raw_mode().ok();
    }
}
