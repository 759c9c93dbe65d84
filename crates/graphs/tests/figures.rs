//! Tests the names, dimensions and texts of the generated charts.

mod sample;

use std::fs;
use std::path::Path;

use rkv_graphs::{Error, draw};

#[test]
#[ignore = "renders sixteen charts"]
fn run_with_events_produces_all_charts() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    sample::Run::default().write(dir.path());
    let out = dir.path().join("figures");
    let mut written: Vec<String> = draw(dir.path(), &out)
        .expect("failed to render")
        .iter()
        .map(|path| name(path))
        .collect();
    written.sort();
    let mut expected = Vec::new();
    for operation in ["get", "put"] {
        for figure in [
            format!("latency_{operation}"),
            format!("latency_{operation}_single"),
            format!("percentiles_{operation}"),
            format!("throughput_{operation}_single"),
        ] {
            expected.extend([format!("{figure}.png"), format!("{figure}.svg")]);
        }
    }
    expected.sort();
    assert_eq!(written, expected);
    for file in &written {
        assert_valid_image(&out.join(file));
    }
    for figure in ["latency_put", "latency_put_single", "throughput_put_single"] {
        let svg =
            fs::read_to_string(out.join(format!("{figure}.svg"))).expect("failed to read the SVG");
        for word in [
            "node2 killed",
            "node2 back, its hints drain",
            "target rkv 0.1.0",
        ] {
            assert!(svg.contains(word), "{figure} does not contain {word:?}");
        }
    }
    let svg = fs::read_to_string(out.join("percentiles_put.svg")).expect("failed to read the SVG");
    assert!(
        svg.contains("99.99 %") && svg.contains("max"),
        "the percentile labels are missing"
    );
}

#[test]
#[ignore = "system tier: slow"]
fn fixed_rate_runs_produce_one_load_chart() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    for rate in [1_000.0, 2_000.0, 4_000.0, 8_000.0, 12_000.0] {
        let run = sample::Run {
            offered_per_s: Some(rate),
            done_per_s: f64::min(rate, 9_000.0),
            operations: 200,
        };
        run.write(&dir.path().join(format!("rate-{rate}")));
    }
    let out = dir.path().join("figures");
    let written = draw(dir.path(), &out).expect("failed to render");
    let names: Vec<String> = written.iter().map(|path| name(path)).collect();
    assert_eq!(names, ["load_latency.png", "load_latency.svg"]);
    written.iter().for_each(|file| assert_valid_image(file));
    let svg = fs::read_to_string(&written[1]).expect("failed to read the SVG");
    for word in [
        "5 runs",
        ">\nget\n<",
        ">\nput\n<",
        "99.9th percentile",
        "12k",
    ] {
        assert!(svg.contains(word), "the chart does not contain {word:?}");
    }
}

#[test]
#[ignore = "system tier: slow"]
fn missing_files_omit_only_their_charts() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    sample::Run::default().write(dir.path());
    for gone in [
        "summary.json",
        "put_single.csv",
        "put_latencies.csv",
        "put.hgrm.csv",
        "get.hgrm.csv",
    ] {
        fs::remove_file(dir.path().join(gone)).expect("failed to delete the file");
    }
    let written = draw(dir.path(), &dir.path().join("figures")).expect("failed to render");
    let names: Vec<String> = written.iter().map(|path| name(path)).collect();
    assert_eq!(
        names,
        [
            "latency_get_single.png",
            "latency_get_single.svg",
            "throughput_get_single.png",
            "throughput_get_single.svg",
            "latency_get.png",
            "latency_get.svg"
        ]
    );
}

#[test]
#[ignore = "system tier: slow"]
fn missing_or_malformed_results_are_reported_by_name() {
    let dir = tempfile::tempdir().expect("failed to create a temporary directory");
    let nothing = draw(dir.path(), dir.path()).expect_err("nothing to draw");
    assert!(matches!(nothing, Error::NoResults(_)), "{nothing}");
    assert!(nothing.to_string().contains("rkv bench"), "{nothing}");
    let absent = dir.path().join("absent");
    let absent = draw(&absent, dir.path()).expect_err("the directory is missing");
    assert!(absent.to_string().contains("absent"), "{absent}");

    let header = "timestamp,unit,microseconds\n";
    for (file, content, what) in [
        (
            "put_single.csv",
            "a,b\n1,2\n".to_owned(),
            "line 1 should be",
        ),
        ("put_single.csv", String::new(), "empty"),
        (
            "put_single.csv",
            format!("{header}17,microsecond,x\n"),
            "line 2: microseconds is not a number",
        ),
        (
            "put_single.csv",
            format!("{header}17,fortnight,3\n"),
            "fortnight",
        ),
        (
            "put_single.csv",
            format!("{header}17,microsecond,1\n17,micro"),
            "line 3",
        ),
        (
            "put.hgrm.csv",
            "percentile,microseconds\n101,5\n".to_owned(),
            "0 to 100",
        ),
        (
            "events.csv",
            "timestamp,unit,label\n5\n".to_owned(),
            "unit is missing",
        ),
        ("summary.json", "{\"started\":".to_owned(), "summary"),
    ] {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        sample::Run::default().write(dir.path());
        fs::write(dir.path().join(file), content).expect("failed to write the file");
        let error = draw(dir.path(), dir.path()).expect_err(what).to_string();
        assert!(error.contains(file), "{error} does not name {file}");
        assert!(error.contains(what), "{error} does not contain {what:?}");
    }
}

fn name(path: &Path) -> String {
    let name = path.file_name().expect("the path has a file name");
    name.to_string_lossy().into_owned()
}

fn assert_valid_image(file: &Path) {
    let bytes = fs::read(file).expect("failed to read the chart");
    if file.extension().is_some_and(|end| end == "svg") {
        let text = String::from_utf8(bytes).expect("SVG is text");
        assert!(
            text.contains("<svg width=\"1600\" height=\"900\" viewBox"),
            "{file:?}"
        );
        assert!(text.trim_end().ends_with("</svg>"), "{file:?}");
        return;
    }
    let decoder = png::Decoder::new(std::io::Cursor::new(bytes));
    let mut reader = decoder.read_info().expect("invalid PNG header");
    let mut pixels = vec![0; reader.output_buffer_size().expect("invalid PNG size")];
    let info = reader.next_frame(&mut pixels).expect("invalid PNG data");
    assert_eq!((info.width, info.height), (1600, 900), "{file:?}");
    let inked = pixels.chunks(3).filter(|pixel| pixel != &[255, 255, 255]);
    assert!(inked.count() > 10_000, "{file:?} is empty");
}
