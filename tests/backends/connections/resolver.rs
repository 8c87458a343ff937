//! Host names that a test controls. This replaces `getaddrinfo` in the test program, so that it also applies
//! to the lookups of client libraries.

#![expect(unsafe_code, reason = "a C function is replaced")]

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

static NAMES: Mutex<BTreeMap<String, (IpAddr, Duration)>> = Mutex::new(BTreeMap::new());

/// Lookups of `name` return this address from now on, after `delay`.
pub(crate) fn point(name: &str, ip: IpAddr, delay: Duration) {
    NAMES.lock().expect("not poisoned").insert(name.to_owned(), (ip, delay));
}

/// The addresses that a name has in addition to the one of [`point`].
static FURTHER: Mutex<BTreeMap<String, IpAddr>> = Mutex::new(BTreeMap::new());

/// Lookups of `name` return these two addresses from now on, in this order.
pub(crate) fn point_to_both(name: &str, [first, second]: [IpAddr; 2]) {
    point(name, first, Duration::ZERO);
    FURTHER.lock().expect("not poisoned").insert(name.to_owned(), second);
}

/// Lookups of `name` fail from now on, as in an outage of the name service.
pub(crate) fn fail(name: &str) {
    point(name, [0; 4].into(), Duration::ZERO);
}

const EAI_AGAIN: c_int = -3;

type Lookup = unsafe extern "C" fn(*const c_char, *const c_char, *const c_void, *mut c_void) -> c_int;

/// The index of `ai_next` in `struct addrinfo`, in pointers: four integers, a length, and two pointers precede it.
const NEXT: usize = (5 * size_of::<c_int>()).div_ceil(size_of::<usize>()) + 2;

const RTLD_NEXT: isize = -1;

unsafe extern "C" {
    fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getaddrinfo(
    host: *const c_char,
    service: *const c_char,
    hints: *const c_void,
    result: *mut c_void,
) -> c_int {
    // SAFETY: the caller passes null or a C string.
    let name = (!host.is_null()).then(|| unsafe { CStr::from_ptr(host) }.to_string_lossy());
    let current = || NAMES.lock().ok()?.get(name.as_deref()?).copied();
    let entry = current();
    if entry.is_some_and(|(ip, _)| ip.is_unspecified()) {
        return EAI_AGAIN;
    }
    let ip = entry.and_then(|(ip, delay)| {
        std::thread::sleep(delay);
        // Return the address as of the end of the delay, as happens when the first name server is silent.
        let ip = current().map(|(new, _)| new).filter(|new| !new.is_unspecified()).unwrap_or(ip);
        CString::new(ip.to_string()).ok()
    });
    let further = name.and_then(|name| CString::new(FURTHER.lock().ok()?.get(&*name)?.to_string()).ok());
    // SAFETY: this is the C library's function, and it receives the caller's arguments or another C string. A
    // second list is appended to the last entry of the first, and glibc frees each entry by itself.
    unsafe {
        let real: Lookup = std::mem::transmute(dlsym(RTLD_NEXT as *mut c_void, c"getaddrinfo".as_ptr()));
        let code = real(ip.as_deref().map_or(host, CStr::as_ptr), service, hints, result);
        let Some(further) = further.filter(|_| code == 0) else { return code };
        let mut end = result.cast::<*mut c_void>();
        while !(*end).is_null() {
            end = (*end).cast::<*mut c_void>().add(NEXT);
        }
        real(further.as_ptr(), service, hints, end.cast())
    }
}
