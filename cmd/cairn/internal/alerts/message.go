package alerts

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
)

// The types of the requests that a webhook receives.
const (
	KindChanged = "health.changed"
	kindTest    = "health.test"
)

const maxSubject = 200 // bytes of a problem's text in a subject

// Message reports changes of health. Its JSON form is the data of a webhook request.
type Message struct {
	ID      string       `json:"-"` // the same in all attempts
	Kind    string       `json:"-"`
	At      time.Time    `json:"-"`
	Subject string       `json:"message"`
	Cluster string       `json:"cluster"`
	Node    string       `json:"node"`
	Health  cairn.Health `json:"health,omitempty"`
	Started []Item       `json:"started"`
	Ended   []Item       `json:"ended"`
	Ongoing []Item       `json:"ongoing"`

	accepted map[string]bool // recipients that a retry skips
}

// Item is a problem in a message.
type Item struct {
	Resource string          `json:"resource"`
	Project  cairn.ProjectID `json:"project"`
	Health   cairn.Health    `json:"health"`
	Reason   cairn.Reason    `json:"reason"`
	Message  string          `json:"message"`
	Count    int64           `json:"count"`
	NextStep string          `json:"nextStep,omitempty"`
}

func (i Item) describeResource() string {
	if i.Project == "" {
		return i.Resource
	}
	return i.Resource + " in project " + string(i.Project)
}

func describeHealth(h cairn.Health) string { return strings.ReplaceAll(string(h), "_", " ") }

// summarize returns the subject of a message that has a change. A new problem follows the cluster's
// level only if it is that severe.
func (m *Message) summarize() string {
	level := describeHealth(m.Health)
	if len(m.Started) == 0 {
		if m.Health == cairn.HealthHealthy {
			return "healthy again"
		}
		return "still " + level + "; ended: " + summarizeItems(m.Ended, 0)
	}
	isSevere := func(i Item) bool { return i.Health.Severity() >= m.Health.Severity() }
	at := slices.IndexFunc(m.Started, isSevere)
	if old := slices.IndexFunc(m.Ongoing, isSevere); at < 0 && old >= 0 {
		return level + ": " + m.Ongoing[old].summarize() + "; new: " + summarizeItems(m.Started, 0)
	}
	return level + ": " + summarizeItems(m.Started, max(at, 0))
}

// summarizeItems names one of the items, and counts the other problems.
func summarizeItems(items []Item, named int) string {
	text, more := items[named].summarize(), int64(-1)
	for _, item := range items {
		more += item.Count
	}
	if more > 0 {
		text += fmt.Sprintf(" (and %d more)", more)
	}
	return text
}

func (i Item) summarize() string {
	text := toLine(i.Message, maxSubject)
	if i.Project != "" || strings.HasPrefix(i.Resource, string(cairn.KindPool)) ||
		strings.HasPrefix(i.Resource, string(cairn.KindRepository)) || i.Reason == cairn.ReasonUnconfirmed { // The others name themselves.
		return i.Resource + ": " + text
	}
	return text
}

// text returns the body of a mail.
func (m *Message) text() string {
	var b strings.Builder
	if m.Kind == kindTest {
		fmt.Fprintf(&b, "This is a test. Cluster %s sends the changes of its health to this address.\n", m.Cluster)
	} else {
		fmt.Fprintf(&b, "Cluster %s is %s.\n", m.Cluster, describeHealth(m.Health))
	}
	writeItems(&b, "New", m.Started)
	writeItems(&b, "Ended", m.Ended)
	writeItems(&b, "Ongoing", m.Ongoing)
	fmt.Fprintf(&b, "\nObserved by node %s at %s.\n", m.Node, m.At.UTC().Format(time.RFC3339))
	return b.String()
}

func writeItems(b *strings.Builder, heading string, items []Item) {
	if len(items) > 0 {
		fmt.Fprintf(b, "\n%s:\n", heading)
	}
	for _, group := range groupItems(items) {
		first, more := group[0], group[0].Count-1
		fmt.Fprintf(b, "- %s: %s: %s\n", first.describeResource(), describeHealth(first.Health), first.Message)
		var names []string
		for _, item := range group[1:] {
			name := item.Resource
			if item.Project != first.Project {
				name = item.describeResource()
			}
			names, more = append(names, name), more+item.Count
		}
		switch {
		case len(names) > 0:
			fmt.Fprintf(b, "  and %d more of this kind, including %s\n", more, strings.Join(names, ", "))
		case more > 0:
			fmt.Fprintf(b, "  and %d more of this kind\n", more)
		}
		if first.NextStep != "" {
			fmt.Fprintf(b, "  next step: %s\n", first.NextStep)
		}
	}
}

// groupItems groups the items of projects that differ only in their resource, so that a mail has each
// cause once.
func groupItems(items []Item) (groups [][]Item) {
	for _, item := range items {
		at := slices.IndexFunc(groups, func(group []Item) bool {
			first := group[0]
			return item.Project != "" && first.Project != "" && first.Health == item.Health && first.Reason == item.Reason && first.Message == item.Message
		})
		if at < 0 {
			at, groups = len(groups), append(groups, nil)
		}
		groups[at] = append(groups[at], item)
	}
	return groups
}
