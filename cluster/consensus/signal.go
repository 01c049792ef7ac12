package consensus

import "sync"

// signal is a broadcast notification. Firing it wakes all current waiters but no later ones.
type signal struct {
	mu      sync.Mutex
	channel chan struct{}
}

// wait returns a channel that is closed by the next broadcast. To avoid a lost wakeup, call wait,
// then check the condition, then receive.
func (s *signal) wait() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.channel == nil {
		s.channel = make(chan struct{})
	}
	return s.channel
}

func (s *signal) broadcast() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.channel != nil {
		close(s.channel)
		s.channel = nil
	}
}
