// Package sitefault lists the faults of a site with two servers and a witness, and what each must leave
// working. The tests in virtual time and on real servers share it.
package sitefault

import (
	"slices"
	"time"
)

// Witness is the name of the third machine.
const Witness = "n3"

// Servers returns the names of the storage nodes.
func Servers() []string { return []string{"n1", "n2"} }

// Part is a part of a site that can fail. The name of a machine stands for its power, and two names for
// their link on the LAN. A server that loses its port also loses its clients.
type Part string

// The parts that have a goal or a rule of their own.
const (
	ServersLink Part = "n1-n2"
	Switch      Part = "switch"
	Cable       Part = "cable"
)

// Site is the state of all parts.
type Site struct {
	HasCable bool
	Failed   []Part
}

// Toggle breaks a part that works, and repairs one that has failed.
func (s *Site) Toggle(part Part) {
	if i := slices.Index(s.Failed, part); i >= 0 {
		s.Failed = slices.Delete(s.Failed, i, i+1)
	} else {
		s.Failed = append(s.Failed, part)
	}
}

// HasPower reports whether a machine runs.
func (s *Site) HasPower(node string) bool { return s.works(Part(node)) }

// HasPort reports whether a machine's port on the LAN has a link.
func (s *Site) HasPort(node string) bool { return s.works(Switch) && s.works(Part(node+"-port")) }

// HasLAN reports whether the LAN passes packets between two machines.
func (s *Site) HasLAN(a, b string) bool {
	return s.HasPort(a) && s.HasPort(b) && s.works(Part(min(a, b)+"-"+max(a, b)))
}

// HasWorkingCable reports whether the cable passes packets.
func (s *Site) HasWorkingCable() bool { return s.HasCable && s.works(Cable) }

// AreServersConnected reports whether both servers run, and reach each other.
func (s *Site) AreServersConnected() bool {
	return s.HasPower("n1") && s.HasPower("n2") && (s.HasWorkingCable() || s.HasLAN("n1", "n2"))
}

// HasMajority reports whether a server runs, and reaches another voter.
func (s *Site) HasMajority(server string) bool {
	return s.AreServersConnected() || s.HasPower(server) && s.HasPower(Witness) && s.HasLAN(server, Witness)
}

// AbleServers returns the servers of which one must serve a share. Those with a port precede the
// others. isInSync is asked only while the servers cannot update each other.
func (s *Site) AbleServers(isInSync func(server string) bool) []string {
	able := slices.DeleteFunc(Servers(), func(server string) bool {
		return !s.HasMajority(server) || !s.AreServersConnected() && !isInSync(server)
	})
	if slices.ContainsFunc(able, s.HasPort) {
		return slices.DeleteFunc(able, func(server string) bool { return !s.HasPort(server) })
	}
	return able
}

func (s *Site) works(part Part) bool { return !slices.Contains(s.Failed, part) }

// Case is a sequence of faults and repairs.
type Case struct {
	Name     string // such as cable/n1+switch/first-returns
	HasCable bool
	Steps    []Part // for Toggle
	// IsHurried lets the second fault and the second repair follow before the cluster has settled.
	IsHurried bool
}

// The variants of a pair of faults.
const (
	FirstReturns  = "first-returns" // the part that has failed first is repaired first
	SecondReturns = "second-returns"
	Hurried       = "hurried"
)

// Cases returns a case for each part, and the given variants for each pair of parts in both orders.
func Cases(variants ...string) (all []Case) {
	parts := []Part{"n1", "n2", Witness, ServersLink, "n1-n3", "n2-n3", "n1-port", "n2-port", Switch}
	for _, network := range []string{"lan", "cable"} {
		hasCable := network == "cable"
		if hasCable {
			parts = append(parts, Cable)
		}
		for _, a := range parts {
			all = append(all, Case{Name: network + "/" + string(a) + "/alone", HasCable: hasCable, Steps: []Part{a, a}})
			for _, b := range parts {
				for _, variant := range variants {
					c := Case{network + "/" + string(a+"+"+b) + "/" + variant, hasCable, []Part{a, b, a, b}, variant == Hurried}
					if variant == SecondReturns {
						c.Steps = []Part{a, b, b, a}
					}
					if a != b {
						all = append(all, c)
					}
				}
			}
		}
	}
	return all
}

// Goal is the longest pause of a client that one fault may cause.
type Goal struct {
	Event string
	Limit time.Duration
}

// FindGoal returns the goal for a volume or share if a part of an intact site fails.
func (s *Site) FindGoal(part Part, primary string, isVolume bool) (_ Goal, exists bool) {
	switch {
	case part == Part(primary) && isVolume:
		return Goal{"the primary of a volume loses power", 5 * time.Second}, true
	case part == Part(primary):
		return Goal{"the primary of a share loses power", 8 * time.Second}, true
	case slices.Contains(Servers(), string(part)):
		return Goal{"the mirror loses power", 2 * time.Second}, true
	case part == Cable:
		return Goal{"the cable is cut", 2 * time.Second}, true
	case part == ServersLink && !s.HasCable:
		return Goal{"the link between the servers is cut, without a cable", 8 * time.Second}, true
	case part == Witness:
		return Goal{"the witness fails", 0}, true
	}
	return Goal{}, false
}
