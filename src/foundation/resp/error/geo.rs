//! Errors of geospatial commands.

use super::ErrorReply;

texts! {
    /// A unit of length that is none.
    GEO_UNIT = "ERR unsupported unit provided. please use M, KM, FT, MI";
    /// A radius that is no number.
    GEO_RADIUS = "ERR need numeric radius";
    /// A radius below zero.
    GEO_RADIUS_NEGATIVE = "ERR radius cannot be negative";
    /// BYBOX with a width that is no number.
    GEO_WIDTH = "ERR need numeric width";
    /// BYBOX with a height that is no number.
    GEO_HEIGHT = "ERR need numeric height";
    /// BYBOX with a side below zero.
    GEO_BOX_NEGATIVE = "ERR height or width cannot be negative";
    /// BYPOLYGON with a count that is no integer.
    GEO_VERTEX_COUNT = "ERR invalid number of vertices";
    /// BYPOLYGON with fewer than three vertices, or fewer than its count.
    GEO_TOO_FEW_VERTICES = "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices";
    /// A search around a member that the index does not have.
    GEO_NO_MEMBER = "ERR could not decode requested zset member";
    /// A search for no results.
    GEO_COUNT = "ERR COUNT must be > 0";
    /// ANY without COUNT.
    GEO_ANY = "ERR the ANY argument requires COUNT argument";
    /// GEOSEARCHSTORE with an option that shows something.
    GEOSEARCHSTORE_WITH =
        "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options";
    /// GEORADIUS and GEORADIUSBYMEMBER that store and show something.
    GEORADIUS_STORE_WITH = "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options";
}
