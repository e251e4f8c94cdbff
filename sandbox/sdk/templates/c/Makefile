# `make test` needs a C23 compiler for this machine; CC="python3 -m ziglang cc" is one.
CFLAGS ?= -std=c23 -Wall -Wextra -Werror -g
SOURCES := agent.c sdk/akshi.c sdk/akshi_outside.c sdk/akshi_json.c

test: test_agent
	./test_agent

test_agent: test_agent.c $(SOURCES) $(wildcard sdk/*.h)
	$(CC) $(CFLAGS) -Isdk -o $@ test_agent.c $(SOURCES)

.PHONY: test
