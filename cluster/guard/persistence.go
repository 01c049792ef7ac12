package guard

import (
	"log/slog"
	"runtime"
	"time"
)

// Persistence retries disk writes whose failure Raft cannot handle. It retries until the write
// succeeds or the Stopped channel is closed. If Logger is nil, it returns the error to Raft without
// retrying.
type Persistence struct {
	Stopped <-chan struct{}
	Logger  *slog.Logger
}

// writeRetry is the interval between retries of a failed write.
const writeRetry = time.Second

// retryWrite repeats write until it succeeds, blocking Raft meanwhile. Retrying is safe, because
// the write is the same each time and has not been acknowledged. If the engine stops, retryWrite
// terminates Raft's goroutine, because Raft can be given neither an error nor a false success.
func (p Persistence) retryWrite(what string, write func() error) error {
	err := write()
	if err == nil || p.Logger == nil {
		return err
	}
	p.Logger.Error("raft: "+what+" cannot be written, so this node takes no part until the disk works again", "error", err)
	for err != nil {
		select {
		case <-time.After(writeRetry):
			err = write()
		case <-p.Stopped:
			runtime.Goexit()
		}
	}
	p.Logger.Info("raft: " + what + " can be written again, so this node takes part again")
	return nil
}
