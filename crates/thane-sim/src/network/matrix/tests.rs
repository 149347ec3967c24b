//! Tests with latency matrices in common formats, and with tables that only resemble a matrix.

use super::*;

fn ms(ms: f64) -> Duration {
    Duration::from_secs_f64(ms / 1e3)
}

/// The latencies between four places, which the tests below write in different formats.
const RIGHT: &str =
    "0,12.5,218.75,25.5\n12.5,0,130.25,9.5\n218.75,130.25,0,341.5\n25.5,9.5,341.5,0\n";

/// The same matrix with a corner cell, and names in the first row and column.
fn named(corner: &str, names: [&str; 4], separator: &str) -> String {
    let head = [&[corner], &names[..]].concat().join(separator);
    let rows = RIGHT
        .lines()
        .zip(names)
        .map(|(row, name)| format!("{name}{separator}{}", row.replace(',', separator)));
    std::iter::once(head)
        .chain(rows)
        .collect::<Vec<_>>()
        .join("\n")
}

const CITIES: [&str; 4] = ["Berlin", "Paris", "Oslo", "Rome"];

#[test]
fn the_built_in_matrix_has_the_published_times() {
    let azure = Matrix::azure();
    assert_eq!(azure.places(), 50);
    // Australia Central to Australia East, and to Brazil South, according to the published table.
    assert_eq!(azure.rtt(0, 2), ms(8.0));
    assert_eq!(azure.median(), ms(150.0));
    assert_eq!(
        azure.rtt(50, 52),
        azure.rtt(0, 2),
        "host 51 wraps around to the first place"
    );
}

#[test]
fn missing_times_are_filled_in() {
    let bare = Matrix::from_csv("0,10,20\n12,0,\n20,,0\n").expect("three places");
    assert_eq!((bare.rtt(0, 1), bare.rtt(1, 0)), (ms(10.0), ms(12.0)));
    assert_eq!(
        (bare.rtt(1, 2), bare.rtt(2, 1)),
        (ms(20.0), ms(20.0)),
        "the median"
    );
    let named = Matrix::from_csv("from,x,b,a\n# remark\na,9,,0\nb,9,0,7\n").expect("two places");
    assert_eq!(named.places(), 2);
    assert_eq!(
        (named.rtt(0, 1), named.rtt(1, 0)),
        (ms(7.0), ms(7.0)),
        "the opposite direction"
    );
}

/// A stored plan must restore its matrix exactly, regardless of how the CSV heuristics would read
/// those numbers.
#[test]
fn a_stored_matrix_round_trips() {
    let far = named("", CITIES, ",").replace("Oslo,218.75,130.25,0", "Oslo,218.75,130.25,600");
    for text in [RIGHT, &far] {
        let matrix = Matrix::from_csv(text).expect("four places");
        let stored = serde_json::to_string(&matrix).expect("text");
        assert_eq!(
            serde_json::from_str::<Matrix>(&stored).expect("read again"),
            matrix
        );
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of samples")]
fn all_common_table_formats_yield_the_same_times() {
    let right = Matrix::from_csv(RIGHT).expect("four places");
    let cities = named("from", CITIES, ",");
    let numbers = named("id", ["1", "2", "3", "4"], ",");
    let german = named("from", CITIES, ";").replace('.', ",");
    let units = RIGHT
        .lines()
        .map(|row| row.replace(',', " ms,") + " ms")
        .collect::<Vec<_>>()
        .join("\n");
    let dashes = |mark: &str| {
        let diagonal = |(index, row): (usize, &str)| {
            let mut cells: Vec<&str> = row.split(',').collect();
            cells[index] = mark;
            cells.join(",")
        };
        RIGHT
            .lines()
            .enumerate()
            .map(diagonal)
            .collect::<Vec<_>>()
            .join("\n")
    };
    let ordinary = [
        ("names", cities.clone()),
        ("names and an empty corner", named("", CITIES, ",")),
        ("names that are numbers", numbers.clone()),
        (
            "numbers from 0 on and an empty corner, as pandas writes them",
            named("", ["0", "1", "2", "3"], ","),
        ),
        (
            "numbers of hosts",
            named("host", ["7", "12", "3", "40"], ","),
        ),
        (
            "column names only",
            format!("Berlin,Paris,Oslo,Rome\n{RIGHT}"),
        ),
        ("numeric column names only", format!("0,1,2,3\n{RIGHT}")),
        (
            "a heading without a corner, as R writes it",
            cities.replacen("from,", "", 1),
        ),
        (
            "row names only",
            cities.lines().skip(1).collect::<Vec<_>>().join("\n"),
        ),
        (
            "uppercase column names",
            cities.replacen("Berlin,Paris", "BERLIN,PARIS", 1),
        ),
        (
            "a column of comments",
            cities
                .replacen("Rome\n", "Rome,Remarks\n", 1)
                .replace("25.5\n", "25.5,new\n"),
        ),
        (
            "quoted cells",
            format!(
                "\"{}\"",
                cities.replace(',', "\",\"").replace('\n', "\"\n\"")
            ),
        ),
        (
            "commas in names",
            cities
                .replace("Berlin", "\"Berlin, DE\"")
                .replace("Rome", "\"Rome, IT\""),
        ),
        ("semicolons with decimal commas", german.clone()),
        ("semicolons with decimal points", named("from", CITIES, ";")),
        ("Excel's sep= line", format!("sep=;\n{german}")),
        (
            "decimal commas in quotes",
            cities
                .replace("218.75", "\"218,75\"")
                .replace("12.5", "\"12,5\"")
                .replace("130.25", "\"130,25\"")
                .replace("25.5", "\"25,5\"")
                .replace("9.5", "\"9,5\"")
                .replace("341.5", "\"341,5\""),
        ),
        ("tabs", named("from", CITIES, "\t")),
        (
            "tabs with decimal commas",
            named("from", CITIES, "\t").replace('.', ","),
        ),
        ("spaces, as numpy writes them", RIGHT.replace(',', "  ")),
        ("units", units),
        (
            "a unit in every cell",
            RIGHT
                .replace("12.5", "12500us")
                .replace("341.5", "0.3415 s"),
        ),
        ("a title", format!("Round trips in ms\n{cities}")),
        (
            "a title as spreadsheets save it",
            format!("Round trips in ms,,,,\n,,,,\n{cities}"),
        ),
        ("two titles", format!("Round trips, in ms\nMay\n{cities}")),
        (
            "a title above an unlabeled table",
            format!("Round trips in ms\n{RIGHT}"),
        ),
        ("a byte-order mark", format!("\u{feff}{RIGHT}")),
        ("Windows line endings", cities.replace('\n', "\r\n")),
        (
            "empty margins",
            format!("\n,,,,,\n{}\n,,,,,\n,,,,,\n", cities.replace('\n', ",\n")),
        ),
        ("gaps between the lines", cities.replace('\n', "\n,,,,\n")),
        (
            "remarks",
            format!(
                "# measured in May\n{}",
                cities.replace('\n', "\n  # next\n")
            ),
        ),
        ("rows in another order", {
            let mut lines: Vec<&str> = cities.lines().collect();
            lines[1..].rotate_left(1);
            // Restore the order of the first row for the comparison.
            let mut rotated = lines.clone();
            rotated[1..].rotate_right(1);
            assert!(Matrix::from_csv(&lines.join("\n")).is_ok());
            rotated.join("\n")
        }),
        (
            "the lower triangle",
            "0\n12.5,0\n218.75,130.25,0\n25.5,9.5,341.5,0\n".to_owned(),
        ),
        (
            "the upper triangle",
            "0,12.5,218.75,25.5\n,0,130.25,9.5\n,,0,341.5\n,,,0\n".to_owned(),
        ),
        (
            "dashes for missing times",
            cities.replace("Rome,25.5,9.5", "Rome,n/a,-"),
        ),
    ];
    for (form, text) in &ordinary {
        assert_eq!(
            Matrix::from_csv(text).as_ref(),
            Ok(&right),
            "{form}:\n{text}"
        );
    }
    // With an empty diagonal, two hosts in the same place are half a millisecond apart.
    let blank = Matrix::from_csv(&dashes("")).expect("nothing on the diagonal");
    assert_eq!((blank.rtt(2, 2), blank.rtt(2, 3)), (ms(0.5), ms(341.5)));
    for mark in ["-", "x", "\u{2014}", "n/a"] {
        assert_eq!(
            Matrix::from_csv(&dashes(mark)).as_ref(),
            Ok(&blank),
            "{mark}"
        );
        let named = format!("from,Berlin,Paris,Oslo,Rome\n{}", dashes(mark));
        let names = std::iter::once("").chain(CITIES.iter().copied());
        let named: Vec<String> = named
            .lines()
            .zip(names)
            .map(|(row, name)| match name {
                "" => row.to_owned(),
                name => format!("{name},{row}"),
            })
            .collect();
        assert_eq!(
            Matrix::from_csv(&named.join("\n")).as_ref(),
            Ok(&blank),
            "{mark} with names"
        );
    }
}

#[test]
fn invalid_matrices_are_rejected_with_a_position() {
    let cities = named("from", CITIES, ",");
    let without_last = |text: &str| {
        text.trim_end()
            .rsplit_once('\n')
            .map_or(String::new(), |(rest, _)| rest.to_owned())
    };
    for (text, says) in [
        ("", "2 to"),
        ("1\n", "2 to"),
        ("0,x1\n3,0\n", "2 to"),
        (",\n,\n", "2 to"),
        ("0,\n,0\n", "contains no round-trip time"),
        ("-,x,y\na,1,2\nb,3,4\n", "first line"),
        ("0,1\n-3,0\n", "line 2, column 1"),
        ("0,1\n1e9,0\n", "line 2, column 1"),
        (
            "# remark\n\n0,1,2\n1,0,3\n2,3O,0\n",
            "line 5, column 2: \"3O\"",
        ),
        ("0,1O,20\n10,0,30\n20,30,0\n", "line 1, column 2: \"1O\""),
        // Truncated files.
        ("0,12.5\n12.5\n", "line 2 has 1 cells"),
        (&without_last(RIGHT), "3 rows and 4 columns"),
        (&without_last(&cities), "\"Rome\" has a column but no row"),
        (
            RIGHT.trim_end().trim_end_matches(",341.5,0"),
            "line 4 has 2 cells, but other lines have 4",
        ),
        (
            &cities.replace("Oslo,218.75,130.25,0,341.5", "Oslo,218.75"),
            "line 4 has 2 cells",
        ),
        // Tables that are not times between places.
        (
            "1,12.5\n2,13.1\n3,12.9\n4,250\n5,12.7\n",
            "5 rows and 2 columns",
        ),
        ("1,12.5\n2,13.1\n", "the diagonal of a matrix"),
        (
            "1,12,13,15\n2,12,13,19\n3,11,13,15\n4,12,13,16\n",
            "the diagonal of a matrix",
        ),
        (
            "seq,ttl,time\n1,64,12.5\n2,64,13.1\n",
            "the diagonal of a matrix",
        ),
        (
            &format!("{cities}\nAverage,64.2,38,172.6,94.1"),
            "no column \"Average\"",
        ),
        // Mismatched names.
        (
            &cities.replacen("Berlin", "Berlln", 1),
            "no column \"Berlin\", but there is \"Berlln\"",
        ),
        (
            &cities
                .replacen("Berlin", "Be\u{301}rlin", 1)
                .replacen("Berlin", "B\u{e9}rlin", 1),
            "including accents",
        ),
        (
            &cities
                .replace("Berlin,0", "Lyon,0")
                .replace("Rome,25.5", "Bonn,25.5"),
            "no column \"Lyon\"",
        ),
        // A word that is not a header.
        (
            "about 0,12.5,9\n12.5,0,7\n9,7,0\n",
            "line 1, column 1: \"about 0\"",
        ),
        (
            "from,12.5,9\n12.5,0,7\n9,7,0\n",
            "line 1, column 1: \"from\"",
        ),
        ("\u{ff10},12.5\n12.5,\u{ff10}\n", "line 1, column 1"),
        (
            &cities.replacen("Berlin", "Paris", 1),
            "line 1, column 3: \"Paris\" appears twice",
        ),
        // Ambiguous numbers.
        (
            "0;1,012;130\n1,012;0;45\n130;45;0\n",
            "line 1, column 2: the comma in \"1,012\"",
        ),
        (
            "0;12,5;13.5\n12,5;0;45\n13.5;45;0\n",
            "has a decimal point, but other times have a decimal comma",
        ),
        (
            ",10,20\n10,,30\n20,30,\n",
            "line 1 could be times or location names",
        ),
        (
            &format!("Round trips in seconds\n{cities}"),
            "line 1: the title mentions seconds",
        ),
        (
            "<html><body>\n<p>Not found</p>\n</body></html>\n",
            "a matrix must have",
        ),
    ] {
        let wrong = Matrix::from_csv(text).expect_err(text);
        assert!(wrong.contains(says), "{text:?}: {wrong}");
    }
}

#[test]
fn a_subset_of_places_keeps_its_latencies() {
    let all = Matrix::from_csv(
        ",Berlin,Paris,Oslo,Rome\nBerlin,0,1,2,3\nParis,4,0,5,6\nOslo,7,8,0,9\nRome,10,11,12,0\n",
    )
    .unwrap();
    let ms = |matrix: &Matrix, from, to| matrix.rtt(from, to).as_millis();
    let named = all.only("rome + Berlin").unwrap();
    assert_eq!(
        (named.places(), ms(&named, 0, 1), ms(&named, 1, 0)),
        (2, 10, 3)
    );
    let counted = all.only("2").unwrap();
    assert_eq!(
        (counted.places(), ms(&counted, 0, 1)),
        (2, 2),
        "Berlin and Oslo"
    );
    assert_eq!(all.only("4").unwrap(), all);
    let nameless = Matrix::from_csv("0,1\n1,0\n").unwrap();
    assert!(
        nameless
            .only("Berlin")
            .is_err_and(|wrong| wrong.contains("have no names"))
    );
}
