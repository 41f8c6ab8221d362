// A correct program that does what makes tracing hard. It answers each line of its input with its progress.
package main

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

var (
	mutex                 sync.Mutex
	left, right           int64
	ticks, rareExecutions int64
)

//go:noinline
func transfer() {
	mutex.Lock()
	defer mutex.Unlock()
	if left != right {
		panic("the lock is broken")
	}
	left++
	right++
}

//go:noinline
func tick() {
	atomic.AddInt64(&ticks, 1)
}

//go:noinline
//go:nosplit
func rare() {
	atomic.AddInt64(&rareExecutions, 1)
}

func fork() {
	pid, _, _ := syscall.RawSyscall(syscall.SYS_FORK, 0, 0, 0)
	if pid == 0 {
		rare()
		syscall.RawSyscall(syscall.SYS_EXIT_GROUP, 0, 0, 0)
	}
	var status syscall.WaitStatus
	if _, err := syscall.Wait4(int(pid), &status, 0, nil); err != nil || status != 0 {
		panic(fmt.Sprint("the child has failed: ", status, err))
	}
}

func useNewThread() {
	done := make(chan bool)
	go func() {
		runtime.LockOSThread() // The thread ends with this goroutine.
		transfer()
		close(done)
	}()
	<-done
}

func repeat(pause time.Duration, action func()) {
	for {
		action()
		time.Sleep(pause)
	}
}

func main() {
	const setPtracer = 0x59616d61 // Yama must allow the test's tracer, which is not an ancestor.
	syscall.RawSyscall(syscall.SYS_PRCTL, setPtracer, uintptr(os.Getppid()), 0)
	runtime.GOMAXPROCS(8)
	go repeat(time.Millisecond, transfer)
	go repeat(time.Millisecond, tick)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		switch input.Text() {
		case "churn":
			for i := 0; i < 2; i++ {
				go repeat(0, tick)
				go repeat(0, useNewThread)
			}
		case "locate":
			fmt.Printf("%d %d\n", &ticks, &right)
			continue
		case "pin":
			runtime.LockOSThread()
			fmt.Println(syscall.Gettid(), 0)
			continue
		case "rare":
			rare()
			continue
		case "fork":
			fork()
		case "vfork":
			if err := exec.Command("true").Run(); err != nil {
				panic(err)
			}
		case "exec":
			panic(syscall.Exec(os.Args[0], os.Args, os.Environ()))
		case "trap":
			runtime.Breakpoint()
		case "exit":
			os.Exit(7)
		}
		fmt.Println(atomic.LoadInt64(&ticks), atomic.LoadInt64(&right))
	}
}
