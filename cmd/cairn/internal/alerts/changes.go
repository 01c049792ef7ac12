package alerts

import (
	"maps"
	"time"

	"github.com/cairn-storage/cairn"
)

// How long a change must last before it causes a message.
const (
	startDelay    = 10 * time.Second
	electionDelay = 20 * time.Second // for a missing leader
	endDelay      = 15 * time.Second
	routineDelay  = 15 * time.Minute
	// A message that is due waits up to maxWait for the other effects of the same fault: until nothing
	// has changed for quietTime, and an end also until the copies have caught up.
	quietTime = 5 * time.Second
	maxWait   = 20 * time.Second
	// seriesInterval separates the messages about a problem that spreads from share to share.
	seriesInterval = 5 * time.Minute
)

type changeKind int

const (
	started changeKind = iota // also a problem that has become worse
	startedRoutinely
	improved // is only recorded, so that a relapse is reported
	ended
)

// change is a difference between the current and the reported problems.
type change struct {
	key
	kind changeKind
}

func findChanges(current, reported problems) (all []change) {
	for k, p := range current {
		old := reported[k]
		switch isWorse := p.Health.Severity() > old.Health.Severity() || p.Count > old.Count; {
		case isWorse && isRoutine(p):
			all = append(all, change{k, startedRoutinely})
		case isWorse:
			all = append(all, change{k, started})
		case p.Health != old.Health || p.Count != old.Count:
			all = append(all, change{k, improved})
		}
	}
	for k := range reported {
		if current[k].Count == 0 {
			all = append(all, change{k, ended})
		}
	}
	return all
}

// debouncer decides when changes are reported. It does no I/O, and its zero value is ready for use.
type debouncer struct {
	since     map[change]time.Time
	changedAt time.Time // when since last changed
	sentAt    time.Time
}

// update describes one step from the reported problems to the next ones.
type update struct{ started, ended, next problems }

func (u update) hasNews() bool { return len(u.started)+len(u.ended) > 0 }

func (d *debouncer) observe(current, reported problems, now time.Time) {
	since := make(map[change]time.Time)
	for _, c := range findChanges(current, reported) {
		if since[c] = d.since[c]; since[c].IsZero() {
			since[c] = now
		}
	}
	if !maps.Equal(since, d.since) {
		d.since, d.changedAt = since, now
	}
}

// plan returns what to report now.
func (d *debouncer) plan(current, reported problems, now time.Time) update {
	d.observe(current, reported, now)
	isDue := d.isDue(current, reported, now)
	u := update{make(problems), make(problems), maps.Clone(reported)}
	for c, since := range d.since {
		switch age := now.Sub(since); {
		case c.kind == improved:
			if age >= seriesInterval {
				u.next[c.key] = current[c.key]
			}
		case !isDue || c.kind == startedRoutinely && age < routineDelay:
		case c.kind == ended:
			u.ended[c.key] = reported[c.key]
			delete(u.next, c.key)
		default:
			u.started[c.key], u.next[c.key] = current[c.key], current[c.key]
		}
	}
	return u
}

func (d *debouncer) isDue(current, reported problems, now time.Time) bool {
	lasting := make(map[string]cairn.Health) // the worst reported level of each class that continues
	for k, p := range reported {
		if current[k].Count > 0 && p.Health.Severity() > lasting[k.class].Severity() {
			lasting[k.class] = p.Health
		}
	}
	for c, since := range d.since {
		p, delay := current[c.key], startDelay
		switch {
		case c.kind == improved:
			continue
		case c.kind == ended:
			p, delay = reported[c.key], endDelay
		case c.kind == startedRoutinely:
			delay = routineDelay
		case p.Reason == cairn.ReasonNoLeader:
			delay = electionDelay
		}
		if now.Sub(d.changedAt) < quietTime || c.kind == ended && lasting[classRedundancy] != "" {
			delay += maxWait
		}
		isSeries := p.Project != "" && p.Health != cairn.HealthUnavailable && p.Health.Severity() <= lasting[c.class].Severity()
		if now.Sub(since) >= delay && (!isSeries || now.Sub(d.sentAt) >= seriesInterval) {
			return true
		}
	}
	return false
}

// afterSending forgets the changes that a message has reported, so that the next ones wait again.
func (d *debouncer) afterSending(now time.Time) {
	maps.DeleteFunc(d.since, func(c change, _ time.Time) bool { return c.kind == started })
	d.sentAt = now
}
