/* Stands in for bcryptprimitives.dll, from which Rust gets random bytes. Windows 10 has that library, but Wine 8.0 does not. */
#include <windows.h>

#include <ntsecapi.h>

__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE bytes, SIZE_T length) {
    return RtlGenRandom(bytes, length);
}
