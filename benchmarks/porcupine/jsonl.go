package main

import (
	"bufio"
	"encoding/json"
	"math"
	"os"

	"github.com/anishathalye/porcupine"
)

type event struct {
	Process int         `json:"process"`
	Type    string      `json:"type"`
	F       string      `json:"f"`
	Key     string      `json:"key"`
	Value   interface{} `json:"value"`
}

// No history writes 0, so it stands for null, the initial value.
func toInt(value interface{}) int {
	number, _ := value.(float64)
	return int(number)
}

// Reads the events of registers. Failed operations and unanswered reads have no effect, and are left out.
func loadJSONLines(path string) []porcupine.Operation {
	file, err := os.Open(path)
	if err != nil {
		panic(err)
	}
	defer file.Close()
	var history []porcupine.Operation
	inputs, calls := map[int]input{}, map[int]int64{}
	addUnanswered := func(process int) {
		if op := inputs[process]; op.f != "read" {
			op.unanswered = true
			history = append(history, porcupine.Operation{Input: op, Call: calls[process], Return: math.MaxInt64})
		}
	}
	lines := bufio.NewScanner(file)
	for position := int64(0); lines.Scan(); position++ {
		var e event
		if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
			panic(err)
		}
		switch e.Type {
		case "invoke":
			op := input{key: e.Key, f: e.F, a: toInt(e.Value)}
			if pair, isPair := e.Value.([]interface{}); isPair {
				op.a, op.b = toInt(pair[0]), toInt(pair[1])
			}
			inputs[e.Process], calls[e.Process] = op, position
			continue
		case "ok":
			op := inputs[e.Process]
			if op.f == "read" {
				op.a = toInt(e.Value)
			}
			history = append(history, porcupine.Operation{Input: op, Call: calls[e.Process], Return: position})
		case "info":
			addUnanswered(e.Process)
		}
		delete(inputs, e.Process)
	}
	if err := lines.Err(); err != nil {
		panic(err)
	}
	for process := range inputs {
		addUnanswered(process)
	}
	return history
}
