// crashing_program BUG [HANDLER]: crashes in the way that BUG names. The tests also build it as C++ and as a library.
#include <arpa/inet.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <unistd.h>

#define FRAME __attribute__((noinline))
#define IS(text, name) (!strcmp(text, name))

static int *volatile nowhere;
static void (*volatile no_function)(void);
static const char *handler = "";
static pthread_t main_thread;
static sigjmp_buf recovery;

FRAME void append_entry(void) { *nowhere = 1; }
FRAME void truncate_log(void) { *nowhere = 2; }
FRAME void check_term(void) { abort(); }
FRAME void run_callback(void) { no_function(); }
FRAME int recurse(int depth) { return depth < 0 ? 0 : recurse(depth + 1) + 1; }
FRAME static void hidden(void) { *nowhere = 3; }
FRAME void call_hidden(void) { hidden(); }
static inline __attribute__((always_inline)) void inlined(void) { *nowhere = 4; }
FRAME void *work(void *unused) { append_entry(); return 0; }
FRAME void *outlive(void *unused) { pthread_join(main_thread, 0); return work(0); }
FRAME void *idle(void *unused) { for (;;) usleep(10000); }
FRAME void *report(void *unused) { abort(); }
FRAME void *give_up(void *unused) { kill(getpid(), SIGABRT); return idle(0); }

static void handle(int number) {
    if (IS(handler, "recover")) siglongjmp(recovery, 1);
    signal(number, SIG_DFL);
    if (IS(handler, "raise")) raise(number);
    if (IS(handler, "kill")) { kill(getpid(), number); pause(); }
    if (IS(handler, "abort")) abort();
    if (IS(handler, "delegate")) { pthread_t reporter; pthread_create(&reporter, 0, report, 0); pause(); }
    if (IS(handler, "exit")) _exit(128 + number);
}

// Listens until SIGUSR1 or SIGUSR2 chooses a bug.
static void serve(void) {
    sigset_t signals;
    sigemptyset(&signals); sigaddset(&signals, SIGUSR1); sigaddset(&signals, SIGUSR2);
    sigprocmask(SIG_BLOCK, &signals, 0);
    struct sockaddr_in address = {AF_INET, htons(7000), {inet_addr(getenv("HOST"))}};
    int listener = socket(AF_INET, SOCK_STREAM, 0), number = 1;
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &number, sizeof number);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 1000)) exit(1);
    sigwait(&signals, &number);
    if (number == SIGUSR1) append_entry(); else truncate_log();
}

int main(int count, char **arguments) {
    const char *bug = arguments[1];
    pthread_t thread;
    if (count > 2) {
        static struct sigaction action;
        handler = arguments[2];
        action.sa_handler = handle;
        action.sa_flags = IS(handler, "delegate") ? 0 : SA_NODEFER;
        sigaction(SIGSEGV, &action, 0);
    }
    if (IS(handler, "recover")) {
        for (volatile int left = atoi(arguments[3]); left; left = left - 1)
            if (!sigsetjmp(recovery, 1)) append_entry();
        signal(SIGSEGV, SIG_DFL);
    }
    if (IS(bug, "append")) append_entry();
    if (IS(bug, "truncate")) truncate_log();
    if (IS(bug, "abort")) check_term();
    if (IS(bug, "callback")) run_callback();
    if (IS(bug, "overflow")) recurse(0);
    if (IS(bug, "inlined")) inlined();
    if (IS(bug, "serve")) serve();
    if (IS(bug, "private")) { prctl(PR_SET_DUMPABLE, 0); append_entry(); }
    if (IS(bug, "daemon") && !fork()) { setsid(); while (!kill(atoi(getenv("WRAPPER")), 0)) usleep(1000); work(0); }
    if (IS(bug, "thread")) { pthread_create(&thread, 0, work, 0); pthread_join(thread, 0); }
    if (IS(bug, "orphan")) { main_thread = pthread_self(); pthread_create(&thread, 0, outlive, 0); pthread_exit(0); }
    if (IS(bug, "threads")) { for (int i = 0; i < 8; i++) pthread_create(&thread, 0, work, 0); pause(); }
    if (IS(bug, "kill")) { pthread_create(&thread, 0, idle, 0); give_up(0); }
    if (IS(bug, "thread-kill")) { pthread_create(&thread, 0, give_up, 0); idle(0); }
    if (IS(bug, "idle")) { for (int i = 0; i < 3; i++) pthread_create(&thread, 0, idle, 0); idle(0); }
    return 0;
}
