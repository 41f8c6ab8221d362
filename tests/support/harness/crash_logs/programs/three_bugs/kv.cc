// Three bugs that share a helper, a logger and the start of a thread. The argument chooses one.
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <thread>

#ifdef TAIL_CALLS
#define CALLED __attribute__((noipa))
#else
#define CALLED
#endif

namespace kv {
__attribute__((noipa)) void write_line(const char* text, int value) {
    fprintf(stderr, "FATAL %s at %d\n", text, value);
    abort();
}
void log_fatal(const char* text, int value) { write_line(text, value); fflush(stderr); }
CALLED void must(bool ok, int value) { if (!ok) log_fatal("an invariant is broken", value); }

CALLED void load(int n) { must(n < 1, n); }
CALLED void apply(int n) { must(n > 7, n + 1); }
CALLED void compact(int n) { must(n == 5, n * 3); }

void work(const char* bug, int n) {
    if (!strcmp(bug, "load")) load(n);
    if (!strcmp(bug, "apply")) apply(n);
    if (!strcmp(bug, "compact")) compact(n);
    puts("done");
}
}

int main(int count, char** arguments) { std::thread([=] { kv::work(arguments[1], count); }).join(); }
