package thane

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"sort"
	"strings"
)

// position is a cursor, and the IDs of the messages after it that were delivered but not acknowledged.
//
// Its file has the cursor on the first line, and one ID on each further line. The Python client uses the same format.
type position struct {
	cursor         string
	unacknowledged map[string]bool
	// path is empty if the position is not persisted.
	path  string
	saved string
}

func loadPosition(start, path string) (*position, error) {
	p := &position{cursor: start, unacknowledged: map[string]bool{}, path: path}
	if path == "" {
		return p, nil
	}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	} else if err != nil {
		return nil, err
	}
	lines := strings.Split(strings.TrimSuffix(string(text), "\n"), "\n")
	if lines[0] == "" {
		return nil, fmt.Errorf("thane: %s has no cursor: delete the file to start again", path)
	}
	p.cursor, p.saved = lines[0], string(text)
	for _, id := range lines[1:] {
		p.unacknowledged[id] = true
	}
	return p, nil
}

// save replaces the file atomically and durably, if its content has changed.
func (p *position) save() error {
	if p.path == "" {
		return nil
	}
	lines := []string{p.cursor}
	for id := range p.unacknowledged {
		lines = append(lines, id)
	}
	sort.Strings(lines[1:])
	text := strings.Join(lines, "\n") + "\n"
	if text == p.saved {
		return nil
	}
	partial := p.path + ".new"
	if err := writeSynced(partial, text); err != nil {
		return err
	}
	if err := os.Rename(partial, p.path); err != nil {
		return err
	}
	p.saved = text
	if runtime.GOOS == "windows" {
		return nil
	}
	directory, err := os.Open(filepath.Dir(p.path))
	if err != nil {
		return err
	}
	defer directory.Close()
	return directory.Sync()
}

func writeSynced(path, text string) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := file.WriteString(text); err != nil {
		return err
	}
	return file.Sync()
}
