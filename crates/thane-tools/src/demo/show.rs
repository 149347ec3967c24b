//! The demo's display: a live table and feed on a terminal, or plain lines.

mod frame;

use std::io::{self, Stdout, Write as _};
use std::time::{Duration, Instant};

use thane_term::terminal::{Colours, stdout_columns, stdout_rows};

use self::frame::{Size, farewell, frame, table_lines};
use super::world::{Seen, World};

/// How often to redraw, so that the clock advances even when nothing else changes.
pub(super) const REDRAW_EVERY: Duration = Duration::from_millis(200);

/// Hides the cursor and disables line wrapping, which would break the redrawing.
const BEGIN: &str = "\x1b[?25l\x1b[?7l";

/// Undoes [`BEGIN`].
const END: &str = "\x1b[?7h\x1b[?25h";

/// A step of the story, as shown in the checklist.
#[derive(Debug, Clone)]
pub(super) struct Tick {
    /// The step's name, in one or two words.
    pub(super) name: &'static str,
    /// Once the step is complete, how long it took and the evidence for it.
    pub(super) done: Option<(Duration, String)>,
}

/// Formats the duration of a step, in milliseconds if it is below a second.
fn duration(took: Duration) -> String {
    match took.as_millis() {
        millis @ ..1000 => format!("{millis}ms"),
        _ => format!("{:.1}s", took.as_secs_f64()),
    }
}

/// Where the story is shown.
#[derive(Debug)]
pub(super) struct Show {
    stdout: Stdout,
    began: Instant,
    headline: String,
    ticks: Vec<Tick>,
    mode: Mode,
}

#[derive(Debug)]
enum Mode {
    /// Lines are printed in sequence.
    Plain,
    /// Each frame is drawn over the previous one.
    Live {
        colours: Colours,
        lines_drawn: usize,
        /// The most recent table, which stays on screen at the end.
        table: Vec<String>,
        is_over: bool,
    },
}

impl Show {
    /// Creates a display that prints plain lines.
    pub(super) fn plain() -> Self {
        Self::new(Mode::Plain)
    }

    /// Creates a live terminal display, in color unless `NO_COLOR` is set.
    pub(super) fn live() -> Self {
        Self::new(Mode::Live {
            colours: Colours::of_stdout(),
            lines_drawn: 0,
            table: Vec::new(),
            is_over: false,
        })
    }

    fn new(mode: Mode) -> Self {
        Self {
            stdout: io::stdout(),
            began: Instant::now(),
            headline: String::new(),
            ticks: Vec::new(),
            mode,
        }
    }

    /// Returns the time since the demo started.
    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns how long to pause after a step so that the user can see the result. There is no
    /// pause for a pipe.
    pub(super) fn pause(&self) -> Duration {
        match self.mode {
            Mode::Plain => Duration::ZERO,
            Mode::Live { .. } => Duration::from_millis(1500),
        }
    }

    /// Sets the steps of the story.
    pub(super) fn plan(&mut self, names: &[&'static str]) {
        self.ticks = names.iter().map(|name| Tick { name, done: None }).collect();
    }

    /// Shows the current action.
    pub(super) fn announce(&mut self, headline: String, world: &World) -> io::Result<()> {
        self.headline = headline;
        match self.mode {
            Mode::Plain => self.plain_line(&format!("     {}", self.headline)),
            Mode::Live { .. } => self.redraw(world),
        }
    }

    /// Marks a step as done, with the evidence.
    pub(super) fn tick(
        &mut self,
        name: &str,
        took: Duration,
        proof: &str,
        world: &World,
    ) -> io::Result<()> {
        if let Some(tick) = self.ticks.iter_mut().find(|tick| tick.name == name) {
            tick.done = Some((took, proof.to_owned()));
        }
        match self.mode {
            Mode::Plain => self.plain_line(&format!("ok   {name}: {proof} ({})", duration(took))),
            Mode::Live { .. } => {
                proof.clone_into(&mut self.headline);
                self.redraw(world)
            }
        }
    }

    /// Shows an agent's observation.
    pub(super) fn seen(&mut self, seen: &Seen, world: &World) -> io::Result<()> {
        match self.mode {
            Mode::Plain => self.plain_line(&format!(
                "     {} sees: {}",
                world.name(seen.by),
                seen.what.sentence()
            )),
            Mode::Live { .. } => self.redraw(world),
        }
    }

    /// Prints the member table, unless it is already on the screen.
    pub(super) fn table(&mut self, world: &World) -> io::Result<()> {
        match self.mode {
            Mode::Plain => {
                for line in table_lines(world, Colours::None, usize::MAX) {
                    self.write(&format!("             {line}\n"))?;
                }
                Ok(())
            }
            Mode::Live { .. } => self.redraw(world),
        }
    }

    /// Draws a new frame over the previous one.
    pub(super) fn redraw(&mut self, world: &World) -> io::Result<()> {
        let elapsed = self.elapsed();
        let Mode::Live {
            colours,
            lines_drawn,
            table,
            ..
        } = &mut self.mode
        else {
            return Ok(());
        };
        let size = Size::of_terminal(stdout_columns(), stdout_rows());
        *table = table_lines(world, *colours, size.columns);
        let lines = frame(
            world,
            table,
            &self.headline,
            &self.ticks,
            elapsed,
            *colours,
            size,
        );
        let mut text = match *lines_drawn {
            0 => BEGIN.to_owned(),
            up => format!("\x1b[{up}A\r"),
        };
        for line in &lines {
            // Clear line by line, since clearing everything at once would flicker. Clear before
            // drawing, since the cursor stays on the last character of a full line.
            text.push_str("\x1b[K");
            text.push_str(line);
            text.push('\n');
        }
        text.push_str("\x1b[J");
        *lines_drawn = lines.len();
        self.write(&text)
    }

    /// Restores the terminal, and replaces the last frame with the table and a summary that fit on
    /// one screen.
    pub(super) fn end(&mut self) -> io::Result<()> {
        match &mut self.mode {
            Mode::Live {
                is_over,
                lines_drawn,
                colours,
                table,
            } if !*is_over && *lines_drawn > 0 => {
                *is_over = true;
                let size = Size::of_terminal(stdout_columns(), stdout_rows());
                let lines = farewell(table, &self.headline, &self.ticks, *colours, size);
                let text = format!("\x1b[{lines_drawn}A\r\x1b[J{}\n{END}", lines.join("\n"));
                self.write(&text)
            }
            _ => Ok(()),
        }
    }

    fn plain_line(&mut self, text: &str) -> io::Result<()> {
        let line = format!("{:6.1}s  {text}\n", self.elapsed().as_secs_f64());
        self.write(&line)
    }

    fn write(&mut self, text: &str) -> io::Result<()> {
        let mut stdout = self.stdout.lock();
        stdout.write_all(text.as_bytes())?;
        stdout.flush()
    }
}

impl Drop for Show {
    fn drop(&mut self) {
        // Restore the cursor even after a panic.
        let _terminal_gone = self.end();
    }
}
