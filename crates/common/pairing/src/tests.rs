use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinHandle;

use super::*;

const RIGHT: &str = "7K3M-9QX1";
const WRONG: &str = "7K3M-9QX2";
const HOUR_DURATION: Duration = Duration::from_secs(3600);

fn offer() -> Offer {
    let (name, interface) = ("node02".into(), "br0".into());
    Offer { name, address: Ipv4Addr::new(10, 0, 0, 6), link_address: None, bridge: Some("br0".into()), interface }
}

fn invitation() -> Invitation {
    Invitation { master_ip: Ipv4Addr::new(10, 0, 0, 20), token: "token".into(), link_peer: None }
}

/// Starts a machine, which ends with its token and its setbacks.
async fn machine(lifetime: Duration) -> (SocketAddr, JoinHandle<(Result<String, WaitError>, Vec<Setback>)>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let waiting = async move {
        let mut setbacks = Vec::new();
        let outcome = wait(listener, RIGHT.parse().unwrap(), &offer(), lifetime, |it| setbacks.push(it)).await;
        (outcome.map(|invitation| invitation.token), setbacks)
    };
    (address, tokio::spawn(waiting))
}

async fn call(address: SocketAddr, code: &str) -> Result<Call, CallError> {
    Call::open(address, &code.parse().unwrap()).await
}

async fn assert_wrong(address: SocketAddr, expected: u8) {
    let error = call(address, WRONG).await.err().unwrap();
    assert!(matches!(error, CallError::WrongCode { attempts_left } if attempts_left == expected), "{error:?}");
}

#[test]
fn a_code_is_read_as_people_type_it() {
    for typed in ["7K3M-9Q01", "7k3m9qol", " 7K3M 9QOI\r\n"] {
        assert_eq!(typed.parse::<Code>().unwrap().to_string(), "7K3M-9Q01");
    }
    for typed in ["", "7K3M-9Q0", "7K3M-9Q011", "7K3M-9Q0U", "7K3M-9Qé"] {
        assert!(typed.parse::<Code>().is_err(), "{typed}");
    }
    let [first, second] = [(); 2].map(|()| Code::generate().unwrap().to_string());
    assert_ne!(first, second);
    assert_eq!(first.parse::<Code>().unwrap().to_string(), first);
}

#[tokio::test]
async fn only_a_wrong_code_spends_an_attempt_and_an_invitation_ends_the_wait() {
    let (address, waiting) = machine(HOUR_DURATION).await;
    assert_wrong(address, 2).await;
    assert_wrong(address, 1).await;
    drop(TcpStream::connect(address).await.unwrap());
    let mut browser = TcpStream::connect(address).await.unwrap();
    browser.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert!(!matches!(browser.read(&mut [0]).await, Ok(1)));
    call(address, RIGHT).await.unwrap().decide(Err("Its name is in use".into())).await.unwrap();

    let last = call(address, RIGHT).await.unwrap();
    assert_eq!(last.offer, offer());
    last.decide(Ok(invitation())).await.unwrap();
    let (token, setbacks) = waiting.await.unwrap();
    assert_eq!(token.unwrap(), "token");
    assert_eq!(setbacks[2..], [Setback::Refused("Its name is in use".into())]);
}

#[tokio::test]
async fn the_third_attempt_ends_the_wait_also_if_a_caller_hangs_up_before_its_proof() {
    let (address, waiting) = machine(HOUR_DURATION).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let (_, message) = Spake2::<Ed25519Group>::start_a(&Password::new(WRONG), &id(MASTER), &id(MACHINE));
    write_frame(&mut stream, &[GREETING, &message].concat()).await.unwrap();
    read_frame(&mut stream).await.unwrap();
    drop(stream);
    assert_wrong(address, 1).await;
    assert_wrong(address, 0).await;
    assert!(matches!(waiting.await.unwrap().0, Err(WaitError::Exhausted(_))));
}

#[tokio::test]
async fn a_code_expires() {
    let (_, waiting) = machine(Duration::from_millis(1)).await;
    assert!(matches!(waiting.await.unwrap().0, Err(WaitError::Expired)));
}
