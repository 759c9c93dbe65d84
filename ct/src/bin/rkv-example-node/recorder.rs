//! A handler that counts how often each of its timers and messages is applied.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use rkv_node::{Bytes, Entries, Handler, HandlerError};

#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) enum Command {
    /// Sets a timer and sends a message for each ID. The timers are due within `max_delay`.
    Schedule {
        ids: Range<u32>,
        max_delay: Duration,
    },
    /// Increments the entry with this name.
    Record(String),
    /// Creates this file, and blocks until it is deleted.
    Block(PathBuf),
    /// Sets a timer whose command is `OverflowStack`.
    ScheduleOverflow,
    /// Aborts the process.
    OverflowStack,
    /// Does nothing.
    Ping,
}

pub(crate) struct Recorder {
    /// Whether `Record` is busy, which keeps all timers and messages pending.
    pub(crate) is_busy: bool,
}

fn recurse(depth: u64) -> u64 {
    match depth {
        0 => 0,
        _ => std::hint::black_box(recurse(depth - 1)),
    }
}

impl Handler for Recorder {
    type Value = u32;
    type Command = Command;
    type Reply = ();
    type Query = ();
    /// The name of a timer or message, and how often it was applied.
    type Item = (String, u32);

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, u32>,
        command: Command,
    ) -> Result<(), HandlerError> {
        match command {
            Command::Schedule { ids, max_delay } => {
                for id in ids.clone() {
                    let timer = format!("timer{id}");
                    let delay = max_delay * (id - ids.start) / (ids.end - ids.start);
                    entries.schedule::<Self>(&timer, delay, &Command::Record(timer.clone()))?;
                    let message = Command::Record(format!("message{id}"));
                    entries.send::<Self>("recorder", id.to_string(), &message)?;
                }
            }
            Command::Record(_) if self.is_busy => {
                return Err(HandlerError::Busy("not recording".into()));
            }
            Command::Record(name) => {
                let key = format!("{name}{{{}}}", entries.key().escape_ascii());
                let count = entries.get(&key)?.unwrap_or(0);
                entries.put(key, &(count + 1))?;
            }
            Command::Block(file) => {
                std::fs::write(&file, "").map_err(|error| error.to_string())?;
                while file.exists() {
                    std::thread::sleep(Duration::from_millis(50));
                }
            }
            Command::ScheduleOverflow => {
                entries.schedule::<Self>(
                    "overflow",
                    Duration::from_millis(500),
                    &Command::OverflowStack,
                )?;
            }
            Command::OverflowStack => _ = recurse(u64::MAX),
            Command::Ping => {}
        }
        Ok(())
    }

    fn handle_coverage(
        &mut self,
        (): (),
        page: Vec<(Bytes, u32)>,
    ) -> Result<Vec<(String, u32)>, HandlerError> {
        let items = page.into_iter().map(|(key, count)| {
            let name = key.split(|byte| *byte == b'{').next().unwrap_or_default();
            (name.escape_ascii().to_string(), count)
        });
        Ok(items.collect())
    }
}
