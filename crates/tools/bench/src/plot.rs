//! Draws a grid of line charts as SVG. Both axes begin at zero, so a flat line is flat in
//! proportion.

use std::fmt::Write;

const WIDTH: f64 = 250.0;
const HEIGHT: f64 = 150.0;
/// Margins around the area of the lines.
const LEFT: f64 = 44.0;
const TOP: f64 = 26.0;
const RIGHT: f64 = 14.0;
const BOTTOM: f64 = 24.0;
/// Colours that people with any colour vision can distinguish (Okabe and Ito).
const COLOURS: [&str; 5] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00"];

/// One line. Its name is in the legend, unless it is empty.
pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) points: Vec<(f64, f64)>,
}

pub(crate) struct Chart {
    pub(crate) title: String,
    pub(crate) x_label: String,
    pub(crate) lines: Vec<Line>,
}

/// Returns the picture of rows of charts. The legend is that of the first chart.
pub(crate) fn svg(rows: &[Vec<Chart>]) -> String {
    let width = WIDTH * rows.iter().map(Vec::len).max().unwrap_or(1) as f64;
    let height = HEIGHT * rows.len() as f64 + 20.0;
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
         font-family=\"sans-serif\" font-size=\"11\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n"
    );

    for (row, charts) in rows.iter().enumerate() {
        for (column, chart) in charts.iter().enumerate() {
            let x = WIDTH * column as f64;
            let y = HEIGHT * row as f64;
            writeln!(
                text,
                "<g transform=\"translate({x} {y})\">{}</g>",
                draw(chart)
            )
            .ok();
        }
    }

    let legend = rows
        .iter()
        .flatten()
        .take(1)
        .flat_map(|chart| &chart.lines)
        .zip(COLOURS)
        .zip(0..);

    for ((Line { name, .. }, colour), place) in
        legend.filter(|((line, _), _)| !line.name.is_empty())
    {
        let x = LEFT + 110.0 * f64::from(place);
        let y = height - 6.0;
        writeln!(
            text,
            "<text x=\"{x}\" y=\"{y}\" fill=\"{colour}\">\u{25cf} {name}</text>"
        )
        .ok();
    }

    text + "</svg>\n"
}

fn draw(
    Chart {
        title,
        x_label,
        lines,
    }: &Chart,
) -> String {
    let points = || lines.iter().flat_map(|line| &line.points);
    let x_max = points().map(|point| point.0).fold(1.0, f64::max);
    let y_max = round_up(points().map(|point| point.1).fold(1.0, f64::max));
    let right = WIDTH - RIGHT;
    let bottom = HEIGHT - BOTTOM;
    let middle = LEFT - 4.0;
    let mut text = format!(
        "<text x=\"{LEFT}\" y=\"16\" font-weight=\"bold\">{title}</text><path d=\"M{LEFT} \
         {TOP}V{bottom}H{right}\" fill=\"none\" stroke=\"#888\"/><g text-anchor=\"end\"><text \
         x=\"{middle}\" y=\"{}\">{y_max}</text><text x=\"{middle}\" y=\"{bottom}\">0</text><text \
         x=\"{right}\" y=\"{}\">{x_max:.0} {x_label}</text></g>",
        TOP + 4.0,
        bottom + 14.0
    );

    for (line, colour) in lines.iter().zip(COLOURS) {
        let place = |(x, y): &(f64, f64)| {
            (
                LEFT + x / x_max * (right - LEFT),
                bottom - y / y_max * (bottom - TOP),
            )
        };

        let path: Vec<_> = line
            .points
            .iter()
            .map(place)
            .map(|(x, y)| format!("{x:.0},{y:.1}"))
            .collect();
        write!(
            text,
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.5\"/>",
            path.join(" ")
        )
        .ok();

        if path.len() < 10 {
            for (x, y) in line.points.iter().map(place) {
                write!(
                    text,
                    "<circle cx=\"{x:.0}\" cy=\"{y:.1}\" r=\"2.5\" fill=\"{colour}\"/>"
                )
                .ok();
            }
        }
    }
    text
}

/// Returns a round number above a value of at least 1.
fn round_up(value: f64) -> f64 {
    let unit = 10_f64.powf(value.log10().floor());
    ((value / unit).floor() + 1.0) * unit
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_spans_axes_that_begin_at_zero() {
        let line = Line {
            name: "gra-1".to_owned(),
            points: vec![(0.0, 0.0), (120.0, 35.0)],
        };
        let picture = svg(&[vec![Chart {
            title: "memory".to_owned(),
            x_label: "minutes".to_owned(),
            lines: vec![line],
        }]]);

        for part in [
            "points=\"44,126.0 236,38.5\"",
            ">40</text>",
            ">120 minutes<",
            " gra-1<",
        ] {
            assert!(picture.contains(part), "{part}: {picture}");
        }
    }
}
