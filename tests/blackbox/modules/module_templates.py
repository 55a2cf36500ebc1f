"""Expands templates to random commands.

In a template, `[ a b ]` is optional, `a|b` is one of these words, and `<name>` is a value: a function of the random source, or a
list of further templates.
"""

from dataclasses import dataclass

#: Stands for the ID of the last cursor that the server has opened.
CURSOR = "last-cursor"


@dataclass
class Episode:
    """Commands for an empty server, and reads that show the resulting data."""

    commands: list
    checks: list


class Templates:
    def __init__(self, random, **values):
        self.random, self.values = random, values

    def expand(self, template):
        arguments, included = [], [True]
        for word in template.split():
            if word == "[":
                included.append(included[-1] and self.random.random() < 0.35)
            elif word == "]":
                included.pop()
            elif included[-1]:
                arguments += self.expand_word(self.random.choice(word.split("|")))
        return arguments

    def expand_word(self, word):
        if not (word.startswith("<") and word.endswith(">")):
            return [word]
        value = self.values[word[1:-1]]
        if isinstance(value, list):
            return self.expand(self.random.choice(value))
        drawn = value(self.random)
        return [drawn if isinstance(drawn, bytes) else str(drawn)]

    def each(self, lines):
        return [self.expand(line) for line in lines.strip().splitlines()]

    def some(self, lines, count):
        return [self.expand(line) for line in self.random.choices(lines.strip().splitlines(), k=count)]


def between(low, high):
    return lambda random: random.randint(low, high)


def one_of(*choices):
    return lambda random: random.choice(choices)
