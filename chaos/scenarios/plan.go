// Package scenarios executes a chaos run. It derives a schedule of faults from a seed, injects them
// while clients work, heals them, collects the final state and validates it. It is the only package
// below chaos that depends on all the others.
package scenarios

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/cairn-storage/cairn/chaos/fault"
)

// Victim selects the target server of a fault. Role "leader" selects the current Raft leader. Role
// "active" selects the server with the active replica of share number Place. An empty Role selects
// server number Place.
type Victim struct {
	Role  string // "leader", "active" or ""
	Place int
}

func (v Victim) String() string {
	if v.Role != "" {
		return "the " + v.Role
	}
	return fmt.Sprintf("server %d", v.Place+1)
}

// Step is one planned fault.
type Step struct {
	// At is the earliest start, relative to the start of traffic. The previous fault must also have
	// been healed.
	At     time.Duration
	Fault  fault.Fault
	Victim Victim
	Hold   time.Duration // how long the fault lasts before it is healed
	Seed   uint64        // seed for the fault's own random choices
	With   *Step         // concurrent fault on another server; nil if none
}

func (s Step) String() string {
	text := fmt.Sprintf("%6s  %s of %s for %s", s.At.Round(time.Millisecond), s.Fault.Name, s.Victim, s.Hold.Round(time.Millisecond))
	if s.With != nil {
		text += fmt.Sprintf(", with %s of %s", s.With.Fault.Name, s.With.Victim)
	}
	return text
}

// Plan returns the schedule of faults for a cluster size and run duration. It is deterministic for
// a given seed.
func Plan(seed uint64, nodes int, duration time.Duration, faults []fault.Fault) []Step {
	random := rand.New(rand.NewPCG(seed, 0xfa))
	if len(faults) == 0 {
		return nil
	}
	var plan []Step
	at := randomDuration(random, 500*time.Millisecond, 2*time.Second)
	for at < duration {
		step := randomStep(random, nodes, faults)
		step.At = at
		if nodes >= 5 && step.Fault.Needs != fault.NeedsAPI && step.Fault.Most > 0 && random.IntN(100) < 40 {
			if other := randomStep(random, nodes, faults); other.Fault.Most > 0 && step.Fault.Name != fault.Rot && other.Fault.Name != fault.Rot {
				step.With = &other
			}
		}
		plan = append(plan, step)
		at += step.Hold + randomDuration(random, 500*time.Millisecond, 4*time.Second)
	}
	return plan
}

func randomStep(random *rand.Rand, nodes int, faults []fault.Fault) Step {
	step := Step{Fault: faults[random.IntN(len(faults))], Victim: Victim{Place: random.IntN(nodes)}, Seed: random.Uint64()}
	step.Hold = randomDuration(random, step.Fault.Least, step.Fault.Most)
	switch random.IntN(10) {
	case 0, 1, 2:
		step.Victim.Role = "leader"
	case 3, 4, 5:
		step.Victim.Role = "active"
	}
	return step
}

func randomDuration(random *rand.Rand, shortest, longest time.Duration) time.Duration {
	if longest <= shortest {
		return shortest
	}
	return shortest + time.Duration(random.Int64N(int64(longest-shortest)))
}
