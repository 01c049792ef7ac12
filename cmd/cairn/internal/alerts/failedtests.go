package alerts

import (
	"context"
	"sync"
	"time"
)

// testRetry is the pause before a failed test is sent again.
const testRetry = time.Minute

// target identifies one version of an alert.
type target struct {
	name      string
	updatedAt int64
}

type failedTest struct {
	message *Message
	err     error
	triedAt time.Time
}

// failedTests retains each webhook's failed test until it is accepted. Only a message can check a
// webhook, which would otherwise count as working until the first problem is not reported.
type failedTests struct {
	mu  sync.Mutex
	all map[target]failedTest
}

// record stores the result of an attempt.
func (f *failedTests) record(t target, m *Message, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		delete(f.all, t)
		return
	}
	if f.all == nil {
		f.all = make(map[target]failedTest)
	}
	f.all[t] = failedTest{m, err, time.Now()}
}

// repeat sends the target's failed test if that is due, and returns its last error.
func (f *failedTests) repeat(ctx context.Context, t target, send sendFunc) error {
	f.mu.Lock()
	test, hasFailed := f.all[t]
	f.mu.Unlock()
	if !hasFailed || time.Since(test.triedAt) < testRetry {
		return test.err
	}
	err := send.attempt(ctx, test.message)
	f.record(t, test.message, err)
	return err
}
