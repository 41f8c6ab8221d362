# As in Valkey, the bundled library is built once, and again only when its settings change.
LIBRARY_FLAGS = -g

build/server: server.c library
	$(CC) -g -o $@ server.c build/table.o

.PHONY: library
library:
	mkdir -p build
	test "$$(cat build/settings 2>/dev/null)" = "$(LIBRARY_FLAGS)" || $(CC) $(LIBRARY_FLAGS) -c -o build/table.o deps/table/table.c
	echo "$(LIBRARY_FLAGS)" > build/settings
