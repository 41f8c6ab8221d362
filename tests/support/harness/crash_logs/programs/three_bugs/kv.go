// Three bugs that share a helper, a logger and the start of a goroutine. The argument chooses one.
package main

import (
	"log"
	"os"
)

type stderrSink struct{}

func (stderrSink) Write(line []byte) (int, error) { panic(string(line)) }

var logger = log.New(stderrSink{}, "", 0)

func must(ok bool) {
	if !ok {
		logger.Print("an invariant is broken")
	}
}

func load(n int)    { must(n < 1) }
func apply(n int)   { must(n > 7) }
func compact(n int) { must(n == 5) }

func work(bug string) {
	map[string]func(int){"load": load, "apply": apply, "compact": compact}[bug](len(os.Args))
}

func main() {
	done := make(chan bool)
	go func() { work(os.Args[1]); done <- true }()
	<-done
}
