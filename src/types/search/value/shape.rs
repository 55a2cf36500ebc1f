//! Points and polygons in well-known text (WKT), and the relations between them.

use super::geometry::{Ball, Edge, Point, distance, spans};
use super::schema::Coordinates;
use slotwise_foundation::base::number::parse_f64;
use slotwise_foundation::base::sort::ColdSort;

/// At worst, comparing two polygons takes time proportional to the product of their sizes.
const VERTICES_MAX: usize = 10_000;

/// The edges that share a bounding ball.
const RUN_EDGES: usize = 64;

/// How an indexed shape must relate to the shape in a query.
#[derive(Clone, Copy, Debug)]
pub enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

impl Relation {
    pub fn parse(name: &[u8]) -> Option<Relation> {
        Some(match &name.to_ascii_uppercase()[..] {
            b"WITHIN" => Relation::Within,
            b"CONTAINS" => Relation::Contains,
            b"INTERSECTS" => Relation::Intersects,
            b"DISJOINT" => Relation::Disjoint,
            _ => return None,
        })
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct Shape {
    /// The closed outline, then the holes. A point is one ring with one vertex.
    rings: Vec<Vec<Point>>,
    coordinates: Coordinates,
    bounds: Ball,
    /// The bounds of each run of edges.
    run_bounds: Box<[Ball]>,
    /// The end of the rays that locate points.
    outside: Point,
}

#[derive(Clone, Copy, PartialEq)]
enum Location {
    Inside,
    Boundary,
    Outside,
}

impl Shape {
    pub fn parse(text: &[u8], coordinates: Coordinates) -> Result<Shape, String> {
        if memchr::memchr_iter(b',', text).count() >= VERTICES_MAX {
            return Err(format!("A shape is limited to {VERTICES_MAX} vertices"));
        }
        let rings =
            parse_rings(text).ok_or("Invalid WKT: Expected POINT(x y) or POLYGON((x y, ...))")?;
        let convert = |ring: Vec<[f64; 2]>| {
            let is_point = ring.len() == 1;
            let points: Option<Vec<Point>> =
                ring.into_iter().map(|it| coordinates.point(it)).collect();
            let mut points =
                points.ok_or("Invalid geometry: longitude or latitude out of range")?;
            points.dedup();
            points.shrink_to_fit();
            (is_point || points.len() >= 4)
                .then_some(points)
                .ok_or("Invalid geometry: a ring needs three distinct points")
        };
        let rings: Vec<Vec<Point>> = rings
            .into_iter()
            .map(convert)
            .collect::<Result<_, &str>>()?;
        let bounds = coordinates
            .bounds(&rings.concat())
            .ok_or("Invalid geometry: a SPHERICAL polygon must fit into a hemisphere")?;
        Ok(Shape {
            run_bounds: runs(&rings).map(Ball::of_path).collect(),
            outside: coordinates.point_outside(bounds),
            rings,
            coordinates,
            bounds,
        })
    }

    fn vertices(&self) -> usize {
        self.rings.iter().map(Vec::len).sum()
    }

    pub fn heap_bytes(&self) -> usize {
        size_of::<Shape>()
            + size_of_val(&*self.run_bounds)
            + size_of_val(&self.rings[..])
            + self.vertices() * size_of::<Point>()
    }

    /// Whether the relation holds, and the approximate cost of finding out in nanoseconds.
    pub fn relates(&self, relation: Relation, other: &Shape) -> (bool, usize) {
        if !self.bounds.overlaps(other.bounds) {
            return (matches!(relation, Relation::Disjoint), 20);
        }
        let holds = match relation {
            Relation::Within => self.is_within(other),
            Relation::Contains => other.is_within(self),
            Relation::Intersects => self.intersects(other),
            Relation::Disjoint => !self.intersects(other),
        };
        (holds, 100 + 20 * self.vertices() * other.vertices())
    }

    fn is_point(&self) -> bool {
        self.rings[0].len() == 1
    }

    fn edges(&self) -> impl Iterator<Item = Edge> {
        self.rings.iter().flat_map(|ring| edges(ring))
    }

    /// Includes all edges that touch `edge`.
    fn edges_near(&self, edge: Edge) -> impl Iterator<Item = Edge> {
        let ball = Ball::of_edge(edge);
        runs(&self.rings)
            .zip(&self.run_bounds)
            .filter(move |(_, bounds)| {
                bounds.overlaps(ball) && self.coordinates.may_pass(edge, **bounds)
            })
            .flat_map(|(run, _)| edges(run))
    }

    /// Counts the edges that a ray from `point` crosses.
    fn locate(&self, point: Point) -> Location {
        if !self.bounds.overlaps(Ball::of_edge([point; 2])) {
            return Location::Outside;
        }
        let (space, ray) = (self.coordinates, [point, self.outside]);
        let mut inside = self.is_point() && self.rings[0][0] == point;
        for edge @ [a, b] in self.edges_near(ray) {
            if space.is_on(edge, point) {
                return Location::Boundary;
            }
            let starts_left = space.side(ray, a) > 0.0;
            inside ^= starts_left != (space.side(ray, b) > 0.0)
                && starts_left == (space.side(edge, point) < 0.0);
        }
        if inside {
            Location::Inside
        } else {
            Location::Outside
        }
    }

    fn intersects(&self, other: &Shape) -> bool {
        let space = self.coordinates;
        // Rings are closed, so each vertex is the start of an edge.
        let touch =
            |a: Edge, b: Edge| space.crosses(a, b) || space.is_on(a, b[0]) || space.is_on(b, a[0]);
        other.locate(self.rings[0][0]) != Location::Outside
            || self.locate(other.rings[0][0]) != Location::Outside
            || self
                .edges()
                .any(|a| other.edges_near(a).any(|b| touch(a, b)))
    }

    fn is_within(&self, other: &Shape) -> bool {
        if self.is_point() {
            return other.locate(self.rings[0][0]) == Location::Inside;
        }
        // A hole must neither reach into this shape nor coincide with it.
        let avoids = |hole: &Vec<Point>| {
            !edges(hole).any(|edge| self.reaches(edge, Location::Inside))
                && (self.rings.len() > 1
                    || edges(hole).any(|edge| self.reaches(edge, Location::Outside)))
        };
        !self
            .edges()
            .any(|edge| other.reaches(edge, Location::Outside))
            && other.rings[1..].iter().all(avoids)
    }

    /// Whether a part of `edge` lies strictly inside or outside this shape.
    fn reaches(&self, edge: Edge, location: Location) -> bool {
        let (mut cuts, mut collinear) = (edge.to_vec(), Vec::new());
        let space = self.coordinates;
        for own in self.edges_near(edge) {
            if space.crosses(edge, own) {
                return true;
            }
            if space.side(edge, own[0]) == 0.0 {
                cuts.extend(spans(edge, own[0]).then_some(own[0]));
                collinear.extend((space.side(edge, own[1]) == 0.0).then_some(own));
            }
        }
        cuts.cold_sort_by(|a, b| distance(edge[0], *a).total_cmp(&distance(edge[0], *b)));
        cuts.dedup();
        edges(&cuts).any(|part| {
            // Rounding could move the middle of a shared edge off the boundary.
            let middle = space.middle(part);
            !collinear.iter().any(|&own| spans(own, middle)) && self.locate(middle) == location
        })
    }
}

/// Splits the rings into runs of edges. Consecutive runs share a vertex.
fn runs(rings: &[Vec<Point>]) -> impl Iterator<Item = &[Point]> {
    rings.iter().flat_map(|ring| {
        (0..ring.len() - 1)
            .step_by(RUN_EDGES)
            .map(|at| &ring[at..ring.len().min(at + RUN_EDGES + 1)])
    })
}

fn edges(ring: &[Point]) -> impl Iterator<Item = Edge> {
    ring.windows(2).map(|pair| [pair[0], pair[1]])
}

fn parse_rings(text: &[u8]) -> Option<Vec<Vec<[f64; 2]>>> {
    let (kind, mut rest) = str::from_utf8(text)
        .ok()?
        .trim()
        .strip_suffix(')')?
        .split_once('(')?;
    if kind.trim().eq_ignore_ascii_case("POINT") {
        return Some(vec![vec![parse_point(rest)?]]);
    }
    kind.trim().eq_ignore_ascii_case("POLYGON").then_some(())?;
    let mut rings = Vec::new();
    loop {
        let (ring, after) = rest.trim_start().strip_prefix('(')?.split_once(')')?;
        let mut ring: Vec<[f64; 2]> = ring.split(',').map(parse_point).collect::<Option<_>>()?;
        if ring.first() != ring.last() {
            ring.push(ring[0]);
        }

        rings.push((ring.len() >= 4).then_some(ring)?);
        match after.trim_start() {
            "" => return Some(rings),
            more => rest = more.strip_prefix(',')?,
        }
    }
}

fn parse_point(text: &str) -> Option<[f64; 2]> {
    let (x, y) = text.trim().split_once(char::is_whitespace)?;
    // Adding zero turns -0 into 0.
    let coordinate = |text: &str| {
        Some(parse_f64(text.trim().as_bytes()).filter(|value| value.is_finite())? + 0.0)
    };
    Some([coordinate(x)?, coordinate(y)?])
}
