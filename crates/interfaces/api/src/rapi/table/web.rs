//! The endpoints that the web interface needs beyond Ganeti's.

use super::Action::{Session, Upload, WebSocket};
use super::Kind::Flag;
use super::Method::{Delete, Get, Post, Put};
use super::{Endpoint, Granted, argument, endpoint, get};
use crate::rapi::accounts::AccountAction::{Add, Modify, Remove, ResetTotp};
use crate::rapi::consoles::ConsoleKind::{Graphical, Serial};
use crate::rapi::sessions::SessionAction::{
    Account, End, LeaveForProvider, Open, Readiness, ReturnFromProvider, SetPassword, SetTotp, Show, Users,
};
use crate::rapi::users::Role::{Admin, Anyone, Read};

pub(super) const ALL: &[Endpoint] = &[
    get(
        "/2/session/readiness",
        "Returns whether a user with a password exists, and the directories",
        Session(Readiness),
    )
    .for_anyone(),
    endpoint(Post, "/2/session", Anyone, "Opens a session; the body has user, password, code and owner", Session(Open)),
    endpoint(
        Post,
        "/2/session/providers/{directory}",
        Anyone,
        "Begins a sign-in at an OpenID Connect provider; the body has redirect_uri",
        Session(LeaveForProvider),
    ),
    endpoint(
        Post,
        "/2/session/providers/{directory}/code",
        Anyone,
        "Opens a session with that provider's code; the body has redirect_uri, code_verifier and code",
        Session(ReturnFromProvider),
    ),
    get("/2/session", "Returns the caller's name, role and granted instances, and the node's status", Session(Show))
        .granting(Granted::Login),
    endpoint(Delete, "/2/session", Read, "Ends the caller's session", Session(End)).granting(Granted::Login),
    endpoint(
        Put,
        "/2/session/totp",
        Read,
        "Turns the caller's TOTP on or off; the body has password, secret and code",
        Session(SetTotp),
    )
    .granting(Granted::Login),
    endpoint(
        Put,
        "/2/session/password",
        Read,
        "Changes the caller's password; the body has password and new_password",
        Session(SetPassword),
    )
    .granting(Granted::Login),
    get("/2/users", "Lists the users, tokens and grants: all for an admin, else the caller's", Session(Users))
        .granting(Granted::Login),
    endpoint(
        Post,
        "/2/users/{user}",
        Admin,
        "Adds a user, or for an owner also an admin; the body has role, password and expires",
        Session(Account(Add)),
    ),
    endpoint(Put, "/2/users/{user}", Admin, "Changes a user's role, password or expiry", Session(Account(Modify))),
    endpoint(Delete, "/2/users/{user}", Admin, "Removes a user", Session(Account(Remove))),
    endpoint(Delete, "/2/users/{user}/totp", Admin, "Turns a user's TOTP off", Session(Account(ResetTotp))),
    endpoint(
        Get,
        "/2/instances/{instance}/serial",
        Admin,
        "Opens the serial console, as a WebSocket",
        WebSocket(Serial),
    )
    .granting(Granted::Console),
    endpoint(
        Get,
        "/2/instances/{instance}/screen",
        Admin,
        "Opens the screen, as RFB in a WebSocket",
        WebSocket(Graphical),
    )
    .granting(Granted::Console),
    endpoint(Put, "/2/images/{image}", Admin, "Adds the file in the body to the library, and returns a job ID", Upload)
        .with(&[argument("accept_doubtful", Flag)]),
    endpoint(
        Put,
        "/2/import-plans",
        Admin,
        "Plans the import of the archive in the body, and returns a job ID",
        Upload,
    ),
];
