package model

import (
	"fmt"
	"strings"
)

// State is the expected state of one resource in the linearizability check. It models either a
// project's shares or a set of named values, depending on the Kind of the operations. The zero
// State is an unused resource.
type State struct {
	slot slot
	set  set
}

// Step applies an operation atomically. It returns the new state and whether the operation's
// response is legal in s. An operation with an unknown outcome is applied if possible. Such an
// operation may never have run, but the checker covers that case by ordering it last.
func (s State) Step(op Operation) (State, bool) {
	var ok bool
	known := op.Outcome == Known
	if strings.HasPrefix(string(op.Kind), "set.") {
		s.set, ok = s.set.applyOperation(op.Kind, op.Input, op.Output, known)
	} else {
		s.slot, ok = s.slot.applyOperation(op.Kind, op.Input, op.Output, known)
	}
	return s, ok
}

// Equal reports whether the two states are indistinguishable.
func (s State) Equal(other State) bool { return s.slot.equal(other.slot) && s.set.equal(other.set) }

// String formats the state for reports.
func (s State) String() string { return strings.TrimSpace(s.slot.String() + " " + s.set.String()) }

// String formats the operation for reports, such as "share.update id v=7: done".
func (o Operation) String() string {
	var args []string
	for _, part := range []string{o.Input.ID, o.Input.Name, o.Input.Value} {
		if part != "" {
			args = append(args, part)
		}
	}
	if o.Input.Size != 0 {
		args = append(args, fmt.Sprint(o.Input.Size))
	}
	for _, item := range o.Input.Items {
		args = append(args, item.Name+"="+item.Value)
	}
	return fmt.Sprintf("%s %s: %s", o.Kind, strings.Join(args, " "), o.formatResponse())
}

func (o Operation) formatResponse() string {
	switch {
	case o.Outcome == Unknown:
		return "outcome unknown"
	case o.Output.Refusal != "":
		return o.Output.Refusal
	}
	parts := []string{"done"}
	if o.Output.ID != "" {
		parts = append(parts, o.Output.ID)
	}
	for _, item := range o.Output.Items {
		parts = append(parts, fmt.Sprintf("%+v", item))
	}
	return strings.Join(parts, " ")
}
