// What a process runs in the place of its vDSO's functions: the kernel's time, bent by what stands in `bends`.
// `faketime.py` has it compiled, and the other end of `bends`. Position independent, without a library, for x86-64.
#define CLOCK_GETTIME 228  // the number of the system call
#define WALL 0
#define MONOTONIC 1
#define WALL_COARSE 5
#define MONOTONIC_COARSE 6

typedef long long ns;
struct time { ns seconds, rest; };
struct bend { ns since, shown; unsigned long long rate; };  // from `since` on: shown + (now - since) * rate / 2^32

__attribute__((section(".text.data"), used)) volatile struct bend bends[2];

static long ask(long clock, struct time *time) {
  long result;
  __asm__ volatile("syscall" : "=a"(result) : "0"(CLOCK_GETTIME), "D"(clock), "S"(time) : "rcx", "r11", "memory");
  return result;
}

__attribute__((section(".text.code"), used)) int clock_gettime(int clock, struct time *time) {
  long result = ask(clock, time);
  int wall = clock == WALL || clock == WALL_COARSE;
  if (result || !(wall || clock == MONOTONIC || clock == MONOTONIC_COARSE)) return result;
  volatile struct bend *bend = &bends[!wall];
  ns now = time->seconds * 1000000000 + time->rest;
  now = bend->shown + (ns)(((__int128)(now - bend->since) * (ns)bend->rate) >> 32);
  time->seconds = (unsigned long long)now / 1000000000u;
  time->rest = (unsigned long long)now % 1000000000u;
  return 0;
}

__attribute__((section(".text.code"), used)) int gettimeofday(struct time *time, int *zone) {
  if (time) {
    clock_gettime(WALL, time);
    time->rest /= 1000;
  }
  if (zone) zone[0] = zone[1] = 0;
  return 0;
}

__attribute__((section(".text.code"), used)) ns time(ns *seconds) {
  struct time now;
  clock_gettime(WALL, &now);
  if (seconds) *seconds = now.seconds;
  return now.seconds;
}
