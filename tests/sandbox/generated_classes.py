"""Generate pydantic models and dataclasses from a seed, together with values for them."""

import dataclasses
import random
from collections.abc import Callable
from datetime import date
from decimal import Decimal
from typing import Annotated, Any

import pydantic
from pydantic import AliasChoices, AliasGenerator, AliasPath, SecretStr
from pydantic.alias_generators import to_camel, to_pascal

FAMILIES = ("model", "model", "pydantic dataclass", "dataclass")
CONFIGS: list[dict[str, Any]] = [
    {},
    {"extra": "forbid"},
    {"extra": "allow"},
    {"populate_by_name": True},
    {"alias_generator": to_camel},
    {"alias_generator": AliasGenerator(validation_alias=to_camel, serialization_alias=to_pascal)},
]


@dataclasses.dataclass
class Type:
    """An annotation. `draw` returns a value for it, which the validators have not seen yet."""

    hint: Any
    draw: Callable[[], Any]


def _lowercase(value):
    return value.lower()


def _split(value):
    return value.split(",") if isinstance(value, str) else value


def _double(value):
    return value * 2


class Generator:
    """Builds one class. With `is_awkward`, its values may be impossible to store."""

    def __init__(self, seed: int, *, is_awkward: bool) -> None:
        self.rng = random.Random(seed)
        self.is_awkward = is_awkward
        self.classes = 0

    def record(self, depth: int = 2) -> Type:
        rng = self.rng
        self.classes += 1
        name = f"Class{self.classes}"
        family = rng.choice(FAMILIES)
        names = rng.sample(["first_name", "zip_code", "due_day", "total"], rng.randint(1, 3))
        types = {}
        validators = {}
        for field in names:
            types[field], validators[field] = self._type(depth, family)
        defaults = {field: types[field].draw() for field in names if rng.random() < 0.6}
        if family == "dataclass":
            kind = self._dataclass(name, types, validators, defaults)
        else:
            kind = self._pydantic(name, family, types, validators, defaults)

        def draw():
            given = [field for field in names if field not in defaults or rng.random() < 0.8]
            values = {field: types[field].draw() for field in given}
            if family == "dataclass":
                return kind(**values)
            adapter = pydantic.TypeAdapter(kind)
            return adapter.validate_python(values, by_name=True, by_alias=False)

        return Type(kind, draw)

    def _type(self, depth: int, family: str) -> tuple[Type, Any]:
        rng = self.rng
        if depth and rng.random() < 0.45:
            return self._around(self.record(depth - 1)), None
        text = Type(str, lambda: rng.choice(["Ann", "BOB", "é", "007"]) + str(rng.randrange(99)))
        number = Type(int, lambda: rng.randrange(1, 999))
        choices = [
            (text, None),
            (text, _lowercase),
            (number, None),
            (Type(str | None, lambda: rng.choice([None, "", "x"])), None),
            (Type(date, lambda: date(2027, 1, rng.randint(1, 28))), None),
            (Type(Decimal, lambda: Decimal(rng.randrange(999)) / 4), None),
            (Type(list[str], lambda: [text.draw(), text.draw()]), _split),
        ]
        if self.is_awkward:
            choices.append((number, _double))
        if self.is_awkward and family != "dataclass":
            choices.append((Type(SecretStr, lambda: SecretStr(text.draw())), None))
        return rng.choice(choices)

    def _around(self, inner: Type) -> Type:
        hint = inner.hint
        return self.rng.choice(
            [
                inner,
                Type(hint | None, inner.draw),
                Type(int | hint, inner.draw),
                Type(list[hint], lambda: [inner.draw(), inner.draw()]),
                Type(tuple[hint, ...], lambda: (inner.draw(),)),
                Type(dict[str, hint], lambda: {"zip_code": inner.draw()}),
            ]
        )

    def _aliases(self, field: str, names: list[str]) -> dict[str, Any]:
        choices = [
            {},
            {"alias": f"{field}-both"},
            {"serialization_alias": f"{field}-out"},
            {"validation_alias": f"{field}-in"},
            {"validation_alias": f"{field}-in", "serialization_alias": f"{field}-out"},
            {"validation_alias": AliasPath("outer", field)},
            {"validation_alias": AliasPath("row", names.index(field)), "serialization_alias": "@"},
            {"validation_alias": AliasChoices(AliasPath("outer", field), f"{field}-in")},
        ]
        choices[6]["serialization_alias"] += field
        if self.is_awkward:  # the key of another field
            choices.append({"serialization_alias": self.rng.choice(names)})
            choices.append({"validation_alias": self.rng.choice(names)})
        return self.rng.choice(choices)

    def _dataclass(self, name, types, validators, defaults):
        def check(self):
            for field, validator in validators.items():
                if validator:
                    setattr(self, field, validator(getattr(self, field)))

        fields = []
        for field, member in types.items():
            options = {"default_factory": _constant(defaults[field])} if field in defaults else {}
            fields.append((field, member.hint, dataclasses.field(**options)))
        namespace = {"__post_init__": check} if any(validators.values()) else {}
        return dataclasses.make_dataclass(name, fields, namespace=namespace, kw_only=True)

    def _pydantic(self, name, family, types, validators, defaults):
        rng = self.rng
        namespace: dict[str, Any] = {"__annotations__": {}, "__module__": __name__}
        for field, member in types.items():
            hint = member.hint
            validator = validators[field]
            mode = "before" if validator is _split else "after"
            if validator and rng.random() < 0.5:
                namespace[f"check_{field}"] = pydantic.field_validator(field, mode=mode)(validator)
            elif validator:
                marker = pydantic.BeforeValidator if mode == "before" else pydantic.AfterValidator
                hint = Annotated[hint, marker(validator)]
            options = self._aliases(field, list(types))
            if field in defaults:
                default = validator(defaults[field]) if validator else defaults[field]
                if isinstance(default, str | int):
                    options["default"] = default
                else:
                    options["default_factory"] = _constant(default)
            namespace["__annotations__"][field] = hint
            namespace[field] = pydantic.Field(**options)
        if rng.random() < 0.2:
            namespace["__annotations__"]["hidden"] = int
            namespace["hidden"] = pydantic.Field(default=0, exclude=True)
        if rng.random() < 0.3:
            namespace["size"] = pydantic.computed_field(property(lambda _: 1), return_type=int)
        config = rng.choice(CONFIGS)
        if family == "model":
            return type(name, (pydantic.BaseModel,), namespace | {"model_config": config})
        return pydantic.dataclasses.dataclass(
            type(name, (), namespace), config=config, kw_only=True
        )


def _constant(value):
    return lambda: value
