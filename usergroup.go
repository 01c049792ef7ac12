package cairn

import (
	"fmt"
	"slices"
	"strings"
)

// Membership puts a user into a group of a project. A group exists while it has a member. Group,
// in contrast, is a group of shares.
type Membership struct {
	Project     ProjectID
	Group, User string
}

// UserGroupGID derives the Unix ID of a group of users from its name alone, so that access lists
// mean the same on every node, and in every project and cluster. Groups of different projects can
// have one ID, because a share admits only the users of its own project.
func UserGroupGID(group string) uint32 { return LoginUID("@" + group) }

// CheckUserGroup rejects names that an SMB server could confuse with another group.
func CheckUserGroup(group string) error {
	if err := CheckName("group", group); err != nil {
		return err
	}
	if group != strings.ToLower(group) {
		return fmt.Errorf("group name %q: SMB group names are case-insensitive; use lowercase letters: %w", group, ErrInvalid)
	}
	// A client that looks up one of Windows' names gets its well-known SID, which may mean every user.
	const reserved = "root nobody none everyone builtin administrators users guests replicator " +
		"dialup network batch interactive service local iusr proxy self restricted system cairn"
	if slices.Contains(strings.Fields(reserved), group) {
		return fmt.Errorf("group name %q: has a special meaning for SMB servers; use another one: %w", group, ErrInvalid)
	}
	return nil
}
