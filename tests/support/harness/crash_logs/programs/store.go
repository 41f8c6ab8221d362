// Crashes in the way of its first argument, in the function of its second.
package main

import (
	"encoding/binary"
	"log"
	"os"
	"sync"
)

type Log struct{ index map[string]int }

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// FUNCTION
func (l *Log) NAME(way string) {
	switch way {
	case "nil-map":
		l.index[way] = 1
	case "library":
		binary.BigEndian.Uint64([]byte(way))
	case "logger":
		log.Panicf("the log has a gap at %d", os.Getpid())
	case "helper":
		must(os.ErrNotExist)
	case "fatal":
		new(sync.Mutex).Unlock()
	case "again":
		defer rethrow()
		panic("no entry")
	}
}
// END

func rethrow() { panic(recover()) }

func main() {
	if os.Args[2] == "load" {
		new(Log).load(os.Args[1])
	}
	new(Log).apply(os.Args[1])
}
