//! Points and edges on a plane or a sphere, with the predicates that `shape.rs` needs.
//!
//! A point on the sphere is a unit vector, and an edge is the shorter arc of a great circle, so the antimeridian and the poles are
//! no special cases. A point on the plane has a third coordinate of zero.

use std::array::from_fn;
use std::f64::consts::FRAC_PI_2;

use super::schema::Coordinates;

pub type Point = [f64; 3];
pub type Edge = [Point; 2];

/// Exceeds the rounding error of a unit vector. On Earth it is about 10 nanometers.
const TOLERANCE: f64 = 2e-15;
/// The most steps in the search for a hemisphere around a polygon.
const CENTERING_STEPS_MAX: u32 = 200;

fn difference(a: Point, b: Point) -> Point {
    from_fn(|axis| a[axis] - b[axis])
}

fn dot(a: Point, b: Point) -> f64 {
    a[0] * b[0] + a[1] * b[1] + a[2] * b[2]
}

fn cross(a: Point, b: Point) -> Point {
    [
        a[1] * b[2] - a[2] * b[1],
        a[2] * b[0] - a[0] * b[2],
        a[0] * b[1] - a[1] * b[0],
    ]
}

fn length(a: Point) -> f64 {
    dot(a, a).sqrt()
}

fn normalized(a: Point) -> Point {
    let length = length(a);
    a.map(|it| it / length)
}

/// The distance in a straight line.
pub fn distance(a: Point, b: Point) -> f64 {
    length(difference(a, b))
}

/// Whether a point on the line or great circle of an edge lies between its ends.
pub fn spans([a, b]: Edge, point: Point) -> bool {
    dot(difference(point, a), difference(point, b)) <= 0.0
}

/// The center of the bounding box.
fn box_center(points: &[Point]) -> Point {
    from_fn(|axis| {
        let values = || points.iter().map(|point| point[axis]);
        values()
            .fold(f64::MAX, f64::min)
            .midpoint(values().fold(f64::MIN, f64::max))
    })
}

/// A bounding ball.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Ball {
    center: Point,
    radius: f64,
}

impl Ball {
    fn around(center: Point, points: &[Point]) -> Ball {
        let radius = points
            .iter()
            .map(|&point| distance(center, point))
            .fold(0.0, f64::max);
        Ball {
            center,
            radius: radius * (1.0 + 1e-9) + TOLERANCE,
        }
    }

    /// Contains the edge, whether that is straight or an arc.
    pub fn of_edge(edge @ [a, b]: Edge) -> Ball {
        Ball::around(from_fn(|axis| a[axis].midpoint(b[axis])), &edge)
    }

    /// Contains the edges between consecutive points.
    pub fn of_path(points: &[Point]) -> Ball {
        let center = box_center(points);
        let balls = points
            .windows(2)
            .map(|pair| Ball::of_edge([pair[0], pair[1]]));
        Ball {
            center,
            radius: balls
                .map(|ball| distance(center, ball.center) + ball.radius)
                .fold(0.0, f64::max),
        }
    }

    pub fn overlaps(self, other: Ball) -> bool {
        let offset = difference(self.center, other.center);
        dot(offset, offset) <= (self.radius + other.radius).powi(2)
    }
}

impl Coordinates {
    /// `None` for a longitude or latitude that is out of range.
    pub(super) fn point(self, [x, y]: [f64; 2]) -> Option<Point> {
        match self {
            Coordinates::Flat => Some([x, y, 0.0]),
            _ if x.abs() > 180.0 || y.abs() > 90.0 => None,
            _ if y.abs() == 90.0 => Some([0.0, 0.0, y.signum()]),
            _ => {
                let (longitude, latitude) = (
                    if x == -180.0 { -x } else { x }.to_radians(),
                    y.to_radians(),
                );
                Some([
                    latitude.cos() * longitude.cos(),
                    latitude.cos() * longitude.sin(),
                    latitude.sin(),
                ])
            }
        }
    }

    /// Positive if `point` is left of the edge, and zero if it is on its line or great circle.
    pub(super) fn side(self, [a, b]: Edge, point: Point) -> f64 {
        let (along, toward) = (difference(b, a), difference(point, a));
        let normal = cross(along, toward);
        if self == Coordinates::Flat {
            return normal[2];
        }
        let volume = dot(normal, a);
        if volume.abs() <= TOLERANCE * (length(along) + length(toward)) {
            0.0
        } else {
            volume
        }
    }

    pub(super) fn is_on(self, edge: Edge, point: Point) -> bool {
        spans(edge, point) && self.side(edge, point) == 0.0
    }

    /// Whether two edges cross at a point that is no end of either.
    pub(super) fn crosses(self, a: Edge, b: Edge) -> bool {
        // The last condition rules out arcs on opposite sides of the sphere.
        let first = self.side(a, b[0]);
        first * self.side(a, b[1]) < 0.0
            && first * self.side(b, a[1]) > 0.0
            && first * self.side(b, a[0]) < 0.0
    }

    /// False if the line or great circle of an edge misses the ball.
    pub(super) fn may_pass(self, edge: Edge, ball: Ball) -> bool {
        self.side(edge, ball.center).abs() <= ball.radius * distance(edge[0], edge[1])
    }

    pub(super) fn middle(self, edge: Edge) -> Point {
        match self {
            Coordinates::Flat => box_center(&edge),
            Coordinates::Spherical => normalized(box_center(&edge)),
        }
    }

    /// A ball around the polygon with these vertices. `None` if they do not fit into a hemisphere.
    pub(super) fn bounds(self, points: &[Point]) -> Option<Ball> {
        let mut center = box_center(points);
        if self == Coordinates::Flat {
            return Some(Ball::around(center, points));
        }
        // Steps toward the farthest point approach the smallest enclosing ball (Badoiu and Clarkson, 2003).
        for step in 2..CENTERING_STEPS_MAX {
            let farthest = *points
                .iter()
                .min_by(|a, b| dot(center, **a).total_cmp(&dot(center, **b)))?;
            if dot(center, farthest) > 1e-6 {
                return Some(Ball::around(normalized(center), points));
            }
            center =
                from_fn(|axis| center[axis] + (farthest[axis] - center[axis]) / f64::from(step));
        }
        None
    }

    /// A point outside a result of [`Coordinates::bounds`], within the same hemisphere.
    pub(super) fn point_outside(self, Ball { center, radius }: Ball) -> Point {
        if self == Coordinates::Flat {
            return [center[0] + 2.0 * radius, center[1], 0.0];
        }
        let axis = if center[2].abs() < 0.5 {
            [0.0, 0.0, 1.0]
        } else {
            [1.0, 0.0, 0.0]
        };
        let (tangent, angle) = (normalized(cross(center, axis)), 2.0 * (radius / 2.0).asin());
        let (sin, cos) = (2.0 * angle).min(angle.midpoint(FRAC_PI_2)).sin_cos();
        from_fn(|axis| cos * center[axis] + sin * tangent[axis])
    }
}
