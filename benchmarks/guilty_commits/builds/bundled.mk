# As in Valkey, the bundled library is built once, and again only when its settings change.
LIBRARY_FLAGS = -g

build/server: server.c build/table.o
	$(CC) -g -o $@ server.c build/table.o

build/table.o: build/settings
	$(CC) $(LIBRARY_FLAGS) -c -o $@ deps/table/table.c

build/settings: FORCE
	mkdir -p build
	echo "$(LIBRARY_FLAGS)" | cmp -s - $@ || echo "$(LIBRARY_FLAGS)" > $@

FORCE:
