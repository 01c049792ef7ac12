package model

import (
	"fmt"
	"slices"
	"strings"
)

// set is the immutable state of the model of named values. Its entries are sorted by name.
type set struct{ entries []entry }

type entry struct {
	name, value string
	leaving     bool // the entry is removed, but some nodes do not enforce the removal yet
}

func (s set) equal(other set) bool { return slices.Equal(s.entries, other.entries) }

func (s set) String() string {
	var all []string
	for _, e := range s.entries {
		all = append(all, fmt.Sprintf("%+v", e))
	}
	return strings.Join(all, " ")
}

// findEntry returns the named entry's value, whether it exists and is not being removed, and its
// index or -1.
func (s set) findEntry(name string) (value string, exists bool, at int) {
	at, found := slices.BinarySearchFunc(s.entries, name, func(e entry, name string) int { return strings.Compare(e.name, name) })
	if !found {
		return "", false, -1
	}
	return s.entries[at].value, !s.entries[at].leaving, at
}

func (s set) withEntry(name, value string, leaving bool) set {
	next := slices.Clone(s.entries)
	at, found := slices.BinarySearchFunc(next, name, func(e entry, name string) int { return strings.Compare(e.name, name) })
	if !found {
		next = slices.Insert(next, at, entry{})
	}
	next[at] = entry{name, value, leaving}
	return set{next}
}

func (s set) applyOperation(kind Kind, in Input, out Output, known bool) (set, bool) {
	value, exists, at := s.findEntry(in.Name)
	if known && out.Refusal != "" {
		switch out.Refusal {
		case NotFound:
			// If the request names an ID, "not found" is a legal response unless the entry is known
			// to have that ID.
			exists = exists && (in.ID == "" || in.ID == value)
			return s, (kind == Get || kind == Remove) && !exists
		case Exists:
			return s, exists && (kind == Add || (kind == Put || kind == Try) && value != in.Value)
		}
		return s, true
	}
	switch kind {
	case Put:
		if exists && value != in.Value {
			return s, !known
		}
		return s.withEntry(in.Name, in.Value, false), true
	case Add:
		if exists {
			return s, !known
		}
		return s.withEntry(in.Name, out.ID, false), true
	case Set, Try:
		return s.withEntry(in.Name, in.Value, false), true
	case Get:
		return s, exists && len(out.Items) == 1 && out.Items[0].Value == value
	case List:
		return s.checkAndApplyListing(out.Items)
	case Remove:
		if at < 0 || !canMatchEntryID(value, in.ID) {
			return s, !known
		}
		return s.withEntry(in.Name, value, true), true
	case Replace:
		return s.applyReplace(in.Items), true
	}
	return s, false
}

// canMatchEntryID reports whether the ID in a request can refer to an entry. The value argument is
// the entry's ID, or "" if no client has seen that ID yet. The two match if they are equal or
// either is empty.
func canMatchEntryID(value, id string) bool { return id == "" || value == "" || value == id }

// checkAndApplyListing reports whether items is a legal listing and returns the resulting state.
// Entries that are being removed are optional.
func (s set) checkAndApplyListing(items []Item) (set, bool) {
	for _, item := range items {
		value, exists, _ := s.findEntry(item.Name)
		if item.Leaving == exists || exists && !canMatchEntryID(value, item.Value) {
			return s, false
		}
		if exists && value == "" {
			s = s.withEntry(item.Name, item.Value, false)
		}
	}
	for _, e := range s.entries {
		if !e.leaving && !slices.ContainsFunc(items, func(item Item) bool { return item.Name == e.name }) {
			return s, false
		}
	}
	return s, true
}

func (s set) applyReplace(items []Item) set {
	next := s
	for _, e := range s.entries {
		next = next.withEntry(e.name, e.value, true)
	}
	for _, item := range items {
		next = next.withEntry(item.Name, item.Value, false)
	}
	return next
}
