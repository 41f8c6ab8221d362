// go_store ADDRESS: a server that answers one line per connection, and keeps its files in the working directory.
package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"time"
)

var mutex sync.Mutex

// The last line of a key's file is its value.
func write(key, value string, syncs bool) error {
	file, err := os.OpenFile(key, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err = file.WriteString("\n" + value); err != nil || !syncs {
		return err
	}
	return file.Sync()
}

func read(key string) (string, error) {
	content, err := os.ReadFile(key)
	if os.IsNotExist(err) {
		return "", nil
	}
	lines := strings.Split(string(content), "\n")
	return lines[len(lines)-1], err
}

func dial(address string) error {
	connection, err := net.DialTimeout("tcp", address, 500*time.Millisecond)
	if err != nil {
		return err
	}
	return connection.Close()
}

//go:noinline
func execute(words []string) (string, error) {
	mutex.Lock()
	defer mutex.Unlock()
	switch words[0] {
	case "time":
		return fmt.Sprint(time.Now().Unix()), nil
	case "dial":
		return "ok", dial(words[1])
	case "read":
		return read(words[1])
	case "write", "write-unsynced":
		return "ok", write(words[1], words[2], words[0] == "write")
	case "rename":
		return "ok", os.Rename(words[1], words[2])
	case "unlink":
		return "ok", os.Remove(words[1])
	}
	return "", os.ErrInvalid
}

func serve(connection net.Conn) {
	defer connection.Close()
	line, err := bufio.NewReader(connection).ReadString('\n')
	if err != nil {
		return
	}
	reply, err := execute(strings.Fields(line))
	if err != nil {
		reply = "error: " + err.Error()
	}
	io.WriteString(connection, reply+"\n")
}

func main() {
	listener, err := net.Listen("tcp", os.Args[1])
	if err != nil {
		panic(err)
	}
	for {
		if connection, err := listener.Accept(); err == nil {
			go serve(connection)
		}
	}
}
