/* A key-value server with one thread. Usage: server HOST PORT MAIN_DIE SECOND_DIE, in the data folder.
 *
 * A request is one line in one packet: "KEY" reads, and "KEY VALUE" writes. The reply is a line with the value that
 * was read, if any.
 */

#include <arpa/inet.h>
#include <assert.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "deps/table/table.h"

#define MAX_SOCKETS 256

static int request_count;

static void send_reply(int client, const char *text) {
    char reply[TABLE_TEXT_SIZE + 1];
    int reply_length = snprintf(reply, sizeof reply, "%s\n", text ? text : "");
    assert(reply_length > 0);
    send(client, reply, reply_length, 0);
}

/* Returns whether the connection is still open. */
static int serve(int client) {
    char request[2 * TABLE_TEXT_SIZE] = "", key[TABLE_TEXT_SIZE], value[TABLE_TEXT_SIZE];
    if (read(client, request, sizeof request - 1) <= 0) return 0;
    request_count++;
    int words = sscanf(request, "%127s %127s", key, value);
    if (words == 2) table_put(key, value);
    send_reply(client, words == 1 ? table_get(key) : NULL);
    return 1;
}

int main(int argc, char **argv) {
    if (argc != 5) return 2;
    signal(SIGPIPE, SIG_IGN);
    main_die = atoi(argv[3]);
    second_die = atoi(argv[4]);
    table_open("state");

    struct sockaddr_in address = {AF_INET, htons(atoi(argv[2])), {inet_addr(argv[1])}};
    int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1, count = 1;
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 64)) return 1;

    struct pollfd sockets[MAX_SOCKETS] = {{listener, POLLIN}};
    for (;;) {
        if (poll(sockets, count, -1) < 0) continue;
        for (int i = count - 1; i > 0; i--) {
            if (sockets[i].revents && !serve(sockets[i].fd)) {
                close(sockets[i].fd);
                sockets[i] = sockets[--count];
            }
        }
        if (sockets[0].revents && count < MAX_SOCKETS)
            sockets[count++] = (struct pollfd){accept(listener, NULL, NULL), POLLIN};
    }
}
