package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"
)

const (
	// A server is idle when it uses less than idleCPU in idleWindow. An idle Kubernetes uses about half of that.
	idleWindow = 100 * time.Millisecond
	idleCPU    = 10 * time.Millisecond
	// A server that stays busy is measured with its background work.
	idleTimeout = 5 * time.Second
)

// serverCPU returns the CPU time that the server's processes have used so far, including threads that have exited.
// It reads their CPU clocks, because /proc/PID/stat counts in steps of 10 ms.
func serverCPU() time.Duration {
	var total time.Duration
	for _, pid := range serverPIDs() {
		clock := ^pid<<3 | 2 // what clock_getcpuclockid(3) returns on Linux
		var used syscall.Timespec
		_, _, errno := syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(clock), uintptr(unsafe.Pointer(&used)), 0)
		if errno != 0 && *strict {
			check(fmt.Errorf("cannot read the CPU time of process %d: %w", pid, errno))
		}
		total += time.Duration(used.Nano())
	}
	return total
}

// waitForIdle implements -settle: work left over from startup or from a test must not be charged to the next test.
func waitForIdle() {
	if !*settle {
		return
	}
	for start := time.Now(); time.Since(start) < idleTimeout; {
		before := serverCPU()
		time.Sleep(idleWindow)
		if serverCPU()-before < idleCPU {
			return
		}
	}
	fmt.Fprintf(os.Stderr, "load: the server is still busy after %v; measuring anyway\n", idleTimeout)
}

// reportMemory prints a field of /proc/PID/status, summed over the server's processes.
func reportMemory(name, field string) {
	total := 0
	for _, pid := range serverPIDs() {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		check(err)
		_, value, _ := strings.Cut(string(status), "\n"+field+":")
		var kB int
		if _, err := fmt.Sscan(value, &kB); err != nil {
			check(fmt.Errorf("cannot read %s of process %d: %w", field, pid, err))
		}
		total += kB
	}
	fmt.Printf("%-10s %s=%dkB\n", name, field, total)
}

func serverPIDs() []int {
	var all []int
	for _, word := range strings.FieldsFunc(*pids, func(r rune) bool { return r == ',' }) {
		pid, err := strconv.Atoi(word)
		check(err)
		all = append(all, pid)
	}
	return all
}
