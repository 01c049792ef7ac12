// Package namelist shortens lists of names for messages.
package namelist

import (
	"fmt"
	"strings"
)

// Join joins the first five names with commas, and counts the others.
func Join(names []string) string { return JoinUpTo(names, 5) }

// JoinUpTo is like Join, with another limit.
func JoinUpTo(names []string, limit int) string {
	if len(names) <= limit {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
}
