package systemtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// productText is a string of the product's source that mentions a command. Computed parts are "%s".
type productText struct {
	file string
	line int
	text string
	// label is what the user reads before the text, such as the label of a line of cairn why.
	label  string
	isHelp bool
}

func joinStringExpression(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(e.Value); err == nil {
			return text
		}
	case *ast.BinaryExpr:
		return joinStringExpression(e.X) + joinStringExpression(e.Y)
	}
	return "%s"
}

// isHelpText reports whether the ancestors of a string make it part of a command's help.
func isHelpText(ancestors []ast.Node) bool {
	helpName := regexp.MustCompile(`(?i)^(long|short|example|description)$|Help$|Long$|^Flags$`)
	return slices.ContainsFunc(ancestors, func(n ast.Node) bool {
		var subject ast.Node
		switch n := n.(type) {
		case *ast.KeyValueExpr:
			subject = n.Key
		case *ast.CallExpr:
			subject = n.Fun
		case *ast.ValueSpec:
			subject = n.Names[0]
		case *ast.AssignStmt:
			subject = n.Lhs[0]
		default:
			return false
		}
		for part := range ast.Preorder(subject) {
			if name, ok := part.(*ast.Ident); ok && helpName.MatchString(name.Name) {
				return true
			}
		}
		return false
	})
}

func collectProductTexts(t *testing.T) (all []productText) {
	files := token.NewFileSet()
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".git", "bench", "cairn-demo", "chaos", "deploy", "node_modules", "pb", "systemtest", "testkit", "tools"}, d.Name()):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		ast.PreorderStack(file, nil, func(n ast.Node, ancestors []ast.Node) bool {
			e, isExpression := n.(ast.Expr)
			if !isExpression || !strings.Contains(joinStringExpression(e), "cairn ") {
				return true
			}
			found := productText{file: strings.TrimPrefix(path, "../"), line: files.Position(n.Pos()).Line, text: joinStringExpression(e), isHelp: isHelpText(ancestors)}
			if call, ok := ancestors[len(ancestors)-1].(*ast.CallExpr); ok && len(call.Args) > 0 && call.Args[0] != e {
				found.label = joinStringExpression(call.Args[0])
			} else if sum, ok := ancestors[len(ancestors)-2].(*ast.BinaryExpr); ok {
				found.label = joinStringExpression(sum.X)
			}
			all = append(all, found)
			return false
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// reachesMembers reports whether a member of a project can get the text that names the command.
func (p productText) reachesMembers(command string) bool {
	return !slices.ContainsFunc([]string{
		// logs, and commands that run on a node
		`^actors/replica/orphan|^cluster/(disk|identity|restore)|^cmd/cairn/(node|doctor|dev|internal/(kubeserver|nodepools|settings))/|^cmd/cairn/cli/(server|cluster_)`,
		// the output of commands that members may not run
		`^cmd/cairn/cli/(file_server|node|pool|recovery_passphrase|share_move|share_server_wait|user_account|user_set)|^cmd/cairn/internal/takeover/`,
		// messages about nodes and pools
		`^rpc/server/conditions.go (node list|pool show)$|^cmd/cairn/internal/manifest/.* pool show$`,
	}, func(pattern string) bool { return regexp.MustCompile(pattern).MatchString(p.file + " " + command) })
}

// TestRecommendedCommandsCanBeRun finds every command that a message or a help text names. The
// command and its flags must exist, and a whole command line must have valid arguments. If members
// may not run the command, a message that they can get must say who can.
func TestRecommendedCommandsCanBeRun(t *testing.T) {
	t.Parallel()
	helps, roles := collectCommandHelp(t), map[string]minRole{}
	helps["help"] = "" // No list of commands names it.
	for _, c := range commandCases() {
		if old, ok := roles[c.commandName(helps)]; !ok || c.role < old {
			roles[c.commandName(helps)] = c.role
		}
	}
	roles["backup create"], roles["backup list"] = projectMember, projectMember // in the members' repository
	mention, value := regexp.MustCompile("(?:^|[\\s`(\"])cairn ([a-z%{](?:[^`,;:()\"\n.|<>]|[.:]\\w)*)"), regexp.MustCompile(`%(\[\d\])?[sdqv]|\{\w+\}|\bSIZE\b`)
	count := 0
	for _, p := range collectProductTexts(t) {
		for _, at := range mention.FindAllStringSubmatchIndex(p.text, -1) {
			before, phrase := p.text[:at[2]-len("cairn ")], p.text[at[2]:at[3]]
			phrases := []string{phrase}
			if first, rest, _ := strings.Cut(phrase, " "); value.MatchString(first) {
				phrases = []string{"share " + rest, "volume " + rest}
			}
			for _, phrase := range phrases {
				// This number is valid as a name, a size and a count.
				words := strings.Fields(value.ReplaceAllString(phrase, "4194304"))
				isWhole := !p.isHelp && strings.HasSuffix(strings.TrimSuffix(before, "`"), ": ") && !slices.Contains(words, "--help")
				name, problem := checkCommandLine(t, helps, words, isWhole)
				namesRole := regexp.MustCompile(`administrator|operator`).MatchString(p.label + before)
				if problem == "" && roles[name] > projectMember && !p.isHelp && !namesRole && !slices.Contains(words, "--help") && p.reachesMembers(name) {
					problem = "members may not run it, and the message does not say who can"
				}
				if count++; problem != "" {
					t.Errorf("%s:%d: cairn %s: %s", p.file, p.line, phrase, problem)
				}
			}
		}
	}
	if t.Logf("checked %d commands", count); count < 300 {
		t.Errorf("found only %d commands, so the test does not read the source correctly", count)
	}
}

// checkCommandLine returns the command that words start with, and what is wrong with them.
func checkCommandLine(t *testing.T, helps map[string]string, words []string, isWhole bool) (name, problem string) {
	line := strings.Join(words, " ")
	if name = (commandCase{line: line}).commandName(helps); name == "" {
		group, _, _ := strings.Cut(strings.TrimSuffix(line, " --help"), " and ")
		for command := range helps {
			if strings.HasPrefix(command, group+" ") && (!isWhole || group != line) {
				return "", ""
			}
		}
		if regexp.MustCompile(`^(console \w+|name$|backup for$|executable$|and |\w+ 4194304 4194304/)`).MatchString(line) { // labels, the program and its version
			return "", ""
		}
		return "", "there is no such command"
	}
	for _, word := range words {
		flag, _, _ := strings.Cut(word, "=")
		if regexp.MustCompile(`^--?[a-z]`).MatchString(flag) && !regexp.MustCompile(` `+regexp.QuoteMeta(flag)+`[ ,\[]`).MatchString(helps[name]) {
			return name, "there is no flag " + flag
		}
	}
	if isWhole && !slices.Contains(localCommands(), name) && !strings.Contains(line, "--4") {
		// Without a configuration, a valid command line gets as far as looking for one.
		if o := runCLIAs(t.Context(), "", words...); !strings.Contains(o.stderr, "client configuration") {
			return name, o.stderr
		}
	}
	return name, ""
}
