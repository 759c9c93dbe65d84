//! Measures resident memory by the kind of its mapping, with any allocator.
//!
//! mimalloc's statistics cannot divide the heap further: an optimised build does not count
//! allocations, and its committed bytes and pages include memory that is not resident.

/// A thread's stack is recognised by its size and by the inaccessible guard page below it.
const MAX_GUARD_BYTES: u64 = 64 << 10;
const MAX_STACK_BYTES: u64 = 32 << 20;

/// The resident memory of this process in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ResidentMemory {
    /// Unmodified pages of the program, its libraries and other mapped files.
    pub code: u64,
    /// The pages of those files that the process has modified.
    pub static_data: u64,
    /// The stacks of all threads.
    pub stacks: u64,
    /// Anonymous mappings other than stacks. Includes the allocators' free memory.
    pub heap: u64,
    /// The memory of the other fields that is in transparent huge pages.
    pub huge_pages: u64,
}

impl ResidentMemory {
    /// Blocks while the kernel walks the page tables. Returns `None` if they are unavailable.
    pub fn measure() -> Option<ResidentMemory> {
        let smaps = std::fs::read("/proc/self/smaps").ok()?;
        ResidentMemory::parse(&String::from_utf8_lossy(&smaps))
    }

    fn parse(smaps: &str) -> Option<ResidentMemory> {
        let mut total = ResidentMemory::default();
        let (mut mapping, mut resident) = (None::<Mapping>, 0);
        for line in smaps.lines() {
            let (name, value) = line.split_once(' ').unwrap_or((line, ""));
            let bytes = || Some(value.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10);
            match name {
                "Rss:" => resident = bytes()?,
                "Anonymous:" => match mapping?.kind {
                    Kind::File => {
                        total.static_data += bytes()?;
                        total.code += resident.saturating_sub(bytes()?);
                    }
                    Kind::Stack | Kind::Guard => total.stacks += resident,
                    Kind::Heap => total.heap += resident,
                },
                "AnonHugePages:" => total.huge_pages += bytes()?,
                _ if name.contains(':') => {}
                _ => mapping = Some(Mapping::parse(line, mapping)?),
            }
        }
        (total != ResidentMemory::default()).then_some(total)
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    File,
    Guard,
    Stack,
    Heap,
}

#[derive(Clone, Copy)]
struct Mapping {
    kind: Kind,
    end: u64,
}

impl Mapping {
    /// Parses `START-END PERMISSIONS OFFSET DEVICE INODE [NAME]`.
    fn parse(line: &str, previous: Option<Mapping>) -> Option<Mapping> {
        let mut fields = line.split_ascii_whitespace();
        let (start, end) = fields.next()?.split_once('-')?;
        let address = |text| u64::from_str_radix(text, 16).ok();
        let (start, end) = (address(start)?, address(end)?);
        let (bytes, permissions) = (end.checked_sub(start)?, fields.next()?);
        let is_guarded = previous.is_some_and(|it| it.kind == Kind::Guard && it.end == start);
        let kind = match fields.nth(3).unwrap_or_default() {
            "[stack]" => Kind::Stack,
            "[heap]" => Kind::Heap,
            name if !name.is_empty() && !name.starts_with("[anon:") => Kind::File,
            _ if permissions == "---p" && bytes <= MAX_GUARD_BYTES => Kind::Guard,
            _ if is_guarded && bytes <= MAX_STACK_BYTES => Kind::Stack,
            _ => Kind::Heap,
        };
        Some(Mapping { kind, end })
    }
}

#[cfg(test)]
mod tests {
    use rkv_testkit::Rng;

    use super::*;

    fn smaps() -> String {
        let mappings = [
            ("1000-9000 r-xp 0 fe:00 7 /opt/my rkv (deleted)", 32, 0, 0),
            ("9000-c000 rw-p 0 fe:00 7 /opt/my rkv (deleted)", 12, 8, 0),
            ("c000-d000 rw-p 0 00:00 0 [heap]", 4, 4, 0),
            ("ff000-100000 ---p 0 00:00 0", 0, 0, 0),
            ("100000-300000 rw-p 0 00:00 0", 16, 16, 0),
            ("300000-4000000 ---p 0 00:00 0", 0, 0, 0),
            ("4000000-4021000 rw-p 0 00:00 0", 100, 100, 0),
            ("5000000-9000000 rw-p 0 00:00 0 [anon:x]", 3000, 3000, 2048),
            ("a000000-a100000 rw-p 0 00:00 0 [stack]", 64, 64, 0),
        ];
        let entries = mappings.map(|(header, resident, anonymous, huge)| {
            format!(
                "{header}\nRss:  {resident} kB\nAnonymous:  {anonymous} kB\n\
                 AnonHugePages:  {huge} kB\nVmFlags: rd\n"
            )
        });
        entries.concat()
    }

    #[test]
    fn each_page_counts_once_under_its_kind() {
        let expected = ResidentMemory {
            code: 36 << 10,
            static_data: 8 << 10,
            stacks: 80 << 10,
            heap: 3104 << 10,
            huge_pages: 2048 << 10,
        };
        assert_eq!(ResidentMemory::parse(&smaps()), Some(expected));
    }

    #[test]
    fn unknown_format_yields_none() {
        assert_eq!(ResidentMemory::parse(""), None);
        assert_eq!(ResidentMemory::parse(&smaps().replace("kB", "MB")), None);
    }

    #[test]
    fn damaged_input_never_panics() {
        let mut rng = Rng(1);
        for _ in 0..500 {
            let mut text = smaps();
            let index = rng.below(text.len() as u64) as usize;
            let replacement = *rng.pick(&["", " ", "\n", "-", ":", "f", "9"]);
            text.replace_range(index..=index, replacement);
            ResidentMemory::parse(&text);
        }
    }
}
