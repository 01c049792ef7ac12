// Package stepfault runs a test once for each fault at each step of an operation, in virtual time. A
// step is a call that has an effect outside the code under test, such as writing a file.
package stepfault

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
)

type fault string

const (
	errorBefore fault = "error before"
	errorAfter  fault = "error after" // the step has its effect, but reports a failure
	crashBefore fault = "crash before"
	crashAfter  fault = "crash after"
	fullDisk    fault = "full disk from" // all writes fail from this step until Heal
)

// Injector injects one fault into the steps between Arm and Heal.
type Injector struct {
	fault fault
	at    int

	mu              sync.Mutex
	steps           []string
	isArmed, isFull bool
	process         context.Context
	kill            context.CancelFunc
}

// Sweep runs test without a fault, and then with each fault at each step that this run has reached.
func Sweep(t *testing.T, test func(*testing.T, *Injector)) {
	t.Helper()
	clean := &Injector{at: -1}
	if synctest.Test(t, func(t *testing.T) { test(t, clean) }); len(clean.steps) == 0 {
		t.Fatal("the test has no steps")
	}
	for at, step := range clean.steps {
		for _, f := range []fault{errorBefore, errorAfter, crashBefore, crashAfter, fullDisk} {
			t.Run(fmt.Sprintf("%s %d %s", f, at, step), func(t *testing.T) {
				i := &Injector{fault: f, at: at}
				if synctest.Test(t, func(t *testing.T) { test(t, i) }); len(i.steps) <= at {
					t.Error("the step was not reached")
				}
			})
		}
	}
}

// Start returns the context of a new process. A crash cancels it, and ends each goroutine that
// reaches a step afterwards. So only goroutines of the process may call Do.
func (i *Injector) Start(ctx context.Context) (process context.Context, kill func()) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.process, i.kill = context.WithCancel(ctx)
	return i.process, i.kill
}

// Arm starts to count steps.
func (i *Injector) Arm() { i.setArmed(true) }

// Heal ends the fault.
func (i *Injector) Heal() { i.setArmed(false) }

func (i *Injector) setArmed(isArmed bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.isArmed, i.isFull = isArmed, false
}

// Do runs a step.
func (i *Injector) Do(name string, step func() error) error {
	var f fault
	i.mu.Lock()
	process, kill := i.process, i.kill
	if i.isArmed && process.Err() == nil {
		if len(i.steps) == i.at {
			f, i.isFull = i.fault, i.fault == fullDisk
		}
		i.steps = append(i.steps, name)
	}
	i.mu.Unlock()
	var err error
	switch {
	case f == errorBefore:
		return fmt.Errorf("%s: injected: %w", name, cairn.ErrUnavailable)
	case f != crashBefore && process.Err() == nil:
		err = step()
	}
	if f == crashBefore || f == crashAfter || process.Err() != nil {
		kill()
		runtime.Goexit()
	}
	if f == errorAfter {
		return fmt.Errorf("%s: injected: %w", name, cairn.ErrUnknownOutcome)
	}
	return err
}

// WriteFile is record.WriteFile as a step.
func (i *Injector) WriteFile(path string, data []byte, mode os.FileMode) error {
	return i.Do("write", func() error {
		i.mu.Lock()
		defer i.mu.Unlock()
		if i.isFull {
			return syscall.ENOSPC
		}
		return record.WriteFile(path, data, mode)
	})
}
