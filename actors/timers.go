package actors

import (
	"container/heap"
	"time"
)

// notInHeap is the heapIndex of a mailbox that is not in the timer heap.
const notInHeap int32 = -1

// timers holds a min-heap of the mailboxes that have a deadline, and one shared timer for the
// earliest deadline. Runtime.mu guards it.
type timers struct {
	heap    timerHeap
	alarm   Timer
	alarmAt time.Duration
}

func (t *timers) add(m *mailbox) { heap.Push(&t.heap, m) }

// remove removes m from the heap, if present. It does not stop the shared timer: if that fires with
// nothing due, it rearms itself for the next deadline.
func (t *timers) remove(m *mailbox) {
	if m.heapIndex != notInHeap {
		heap.Remove(&t.heap, int(m.heapIndex))
	}
}

// popDue removes and returns the earliest mailbox if its deadline has passed. Otherwise it returns
// nil.
func (t *timers) popDue(now time.Duration) *mailbox {
	if len(t.heap) == 0 || t.heap[0].due > now {
		return nil
	}
	return heap.Pop(&t.heap).(*mailbox)
}

// arm sets the shared timer to the earliest deadline, unless it is already set to fire by then.
func (t *timers) arm(now time.Duration, clock Clock, fire func()) {
	if len(t.heap) == 0 || t.alarm != nil && t.alarmAt <= t.heap[0].due {
		return
	}
	t.disarm()
	t.alarmAt = t.heap[0].due
	t.alarm = clock.AfterFunc(max(0, t.alarmAt-now), fire)
}

func (t *timers) disarm() {
	if t.alarm != nil {
		t.alarm.Stop()
		t.alarm = nil
	}
}

func (t *timers) clear() {
	t.disarm()
	for _, m := range t.heap {
		m.heapIndex = notInHeap
	}
	t.heap = nil
}

// timerHeap orders mailboxes by deadline. The order of ties is unspecified, but deterministic for
// the same sequence of operations.
type timerHeap []*mailbox

func (h timerHeap) Len() int           { return len(h) }
func (h timerHeap) Less(i, j int) bool { return h[i].due < h[j].due }

func (h timerHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].heapIndex, h[j].heapIndex = int32(i), int32(j)
}

func (h *timerHeap) Push(x any) {
	m := x.(*mailbox)
	m.heapIndex = int32(len(*h))
	*h = append(*h, m)
}

func (h *timerHeap) Pop() any {
	old := *h
	last := len(old) - 1
	m := old[last]
	old[last] = nil
	m.heapIndex = notInHeap
	*h = old[:last]
	return m
}
