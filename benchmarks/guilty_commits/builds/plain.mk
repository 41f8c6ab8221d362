build/server: server.c deps/table/table.c deps/table/table.h
	mkdir -p build
	$(CC) -g -o $@ server.c deps/table/table.c
