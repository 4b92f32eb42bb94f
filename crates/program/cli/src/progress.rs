//! Progress output for long-running commands.

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::io::IsTerminal;
use std::time::Duration;

/// Shows progress as one updating line on a terminal, or else as one line per change.
#[derive(Clone)]
pub struct ProgressLine {
    bar: ProgressBar,
    terminal: bool,
}

impl ProgressLine {
    /// Creates a progress line on standard error.
    pub fn new() -> Self {
        let terminal = std::io::stderr().is_terminal();
        let bar = ProgressBar::with_draw_target(
            None,
            if terminal {
                ProgressDrawTarget::stderr()
            } else {
                ProgressDrawTarget::hidden()
            },
        );

        if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ({elapsed})") {
            bar.set_style(style);
        }
        if terminal {
            bar.enable_steady_tick(Duration::from_millis(100));
        }
        Self { bar, terminal }
    }

    /// Whether standard error is a terminal, where the line can be updated in place.
    pub fn is_on_terminal(&self) -> bool {
        self.terminal
    }

    /// Shows how many items of a start-up stage are ready.
    pub fn starting(&self, stage: &str, done: usize, of: usize) {
        if self.terminal || done == of {
            self.show(&format!("waiting for {stage}: {done}/{of}"));
        }
    }

    /// Shows a short-lived status on a terminal only, because it is not worth a log line.
    pub fn hint(&self, text: &str) {
        if self.terminal {
            self.bar.set_message(text.to_owned());
        }
    }

    /// Shows the current step.
    pub fn show(&self, text: &str) {
        if self.terminal {
            self.bar.set_message(text.to_owned());
        } else {
            anstream::eprintln!("{text}");
        }
    }

    /// Clears the progress line.
    pub fn end(&self) {
        self.bar.finish_and_clear();
    }
}
