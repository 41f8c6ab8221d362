// Replacements for the clock functions of the vDSO. They read the kernel's clock and apply the skew in `skews`.
//
// `faketime.py` holds the compiled code, copies it into a process, and writes `skews`. The code is for x86-64, is
// position independent, and uses no library. The constants and structs therefore repeat those of the Linux headers.
#define __NR_clock_gettime 228
#define CLOCK_REALTIME 0
#define CLOCK_MONOTONIC 1
#define CLOCK_REALTIME_COARSE 5
#define CLOCK_MONOTONIC_COARSE 6

typedef long long int64;

struct timespec {
  int64 tv_sec, tv_nsec;
};

// A skewed clock reads fake_start_ns + (now - true_start_ns) * rate / 2^32.
struct clock_skew {
  int64 true_start_ns, fake_start_ns;
  unsigned long long rate;
};

// The index of this array is CLOCK_REALTIME or CLOCK_MONOTONIC.
__attribute__((section(".text.data"), used)) volatile struct clock_skew skews[2];

static long read_kernel_clock(long clock_id, struct timespec *time) {
  long result;
  __asm__ volatile("syscall"
                   : "=a"(result)
                   : "0"(__NR_clock_gettime), "D"(clock_id), "S"(time)
                   : "rcx", "r11", "memory");
  return result;
}

__attribute__((section(".text.code"), used)) int clock_gettime(int clock_id, struct timespec *time) {
  long result = read_kernel_clock(clock_id, time);
  int is_realtime = clock_id == CLOCK_REALTIME || clock_id == CLOCK_REALTIME_COARSE;
  if (result || !(is_realtime || clock_id == CLOCK_MONOTONIC || clock_id == CLOCK_MONOTONIC_COARSE)) return result;
  volatile struct clock_skew *skew = &skews[!is_realtime];
  int64 now_ns = time->tv_sec * 1000000000 + time->tv_nsec;
  now_ns = skew->fake_start_ns + (int64)(((__int128)(now_ns - skew->true_start_ns) * (int64)skew->rate) >> 32);
  time->tv_sec = (unsigned long long)now_ns / 1000000000u;
  time->tv_nsec = (unsigned long long)now_ns % 1000000000u;
  return 0;
}

// The caller passes a struct timeval. It has the layout of a struct timespec, but its second field is in microseconds.
__attribute__((section(".text.code"), used)) int gettimeofday(struct timespec *time, int *timezone) {
  if (time) {
    clock_gettime(CLOCK_REALTIME, time);
    time->tv_nsec /= 1000;
  }
  if (timezone) timezone[0] = timezone[1] = 0;
  return 0;
}

__attribute__((section(".text.code"), used)) int64 time(int64 *seconds) {
  struct timespec now;
  clock_gettime(CLOCK_REALTIME, &now);
  if (seconds) *seconds = now.tv_sec;
  return now.tv_sec;
}
