// Crashes in the way of its first argument, in the function of its second.
#include <cassert>
#include <csignal>
#include <cstring>
#include <execinfo.h>
#include <string>

void on_signal(int number) {
    void *frames[32];
    backtrace_symbols_fd(frames, backtrace(frames, 32), 2);
    signal(number, SIG_DFL);
    raise(number);
}

namespace kv {
// FUNCTION
void NAME(const std::string &way, char *missing) {
    assert(way != "assert");
    if (way == "handler") signal(SIGSEGV, on_signal);
    if (way == "overrun") memcpy(new char[1], way.data(), way.size());
    *missing = 1;
}
// END
}

int main(int, char **arguments) {
    if (!strcmp(arguments[2], "load")) kv::load(arguments[1], nullptr);
    kv::apply(arguments[1], nullptr);
}
