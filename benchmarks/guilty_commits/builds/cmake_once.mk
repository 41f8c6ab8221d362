all: build/Makefile
	$(MAKE) -C build

build/Makefile:
	cmake -S . -B build
