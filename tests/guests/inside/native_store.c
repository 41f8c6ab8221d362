// native_store HOST PORT: answers the line "time" as go_store.go does, and crashes at the line "crash".
#include <arpa/inet.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static int *volatile nowhere;

void append_entry(void) { *nowhere = 1; }

void serve(int connection) {
    char line[16] = "";
    struct timespec now;
    if (read(connection, line, sizeof line - 1) <= 0) return;
    if (!strcmp(line, "crash\n")) append_entry();
    clock_gettime(CLOCK_REALTIME, &now);
    dprintf(connection, "%ld\n", now.tv_sec);
}

int main(int count, char **arguments) {
    struct sockaddr_in address = {AF_INET, htons(atoi(arguments[2])), {inet_addr(arguments[1])}};
    int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    signal(SIGPIPE, SIG_IGN);
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 100)) return 1;
    for (;;) {
        int connection = accept(listener, 0, 0);
        serve(connection);
        close(connection);
    }
}
